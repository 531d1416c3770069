package cluster

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/timetext"
	"colloid.net/ipc/api"
)

// DrainCommand returns `colloid cells drain`.
func DrainCommand(a *client.App) *cobra.Command {
	var timeout time.Duration
	var abandon, detach bool
	command := &cobra.Command{
		Use:               "drain CELL",
		ValidArgsFunction: a.CompleteFirst(client.CellNames),
		Short:             "Move all workloads off a host, for example before maintenance",
		Long: `Moves all workloads to other hosts, and waits until the host is empty. The host gets no new workloads until you run
"colloid cells uncordon". CELL is a host name, a cell ID or a unique ID prefix. A drained host still takes work while
every other host is drained, dead, stopping, full or without runnerd.

A service without volumes stops once its replacement is ready. If every other host already runs a replica of the
service, it stops without a replacement, as far as max_unavailable allows.

Volumes move with their services and lose no writes. The host keeps a replica of each volume, unless a spare host
can take its place. The command also waits while a synchronous volume still needs this host for its majority.

At the timeout, the command lists what is left and exits with status 1. The drain itself continues.`,
		Example: "  colloid cells drain node2 --timeout 10m",
		Args:    cobra.ExactArgs(1),
		RunE: func(command *cobra.Command, arguments []string) error {
			return a.With(func(s *client.Session) error {
				return drainCell(command.Context(), a, s, arguments[0], timeout, abandon, detach)
			})
		},
	}

	command.Flags().Var(timetext.Flag(&timeout, 5*time.Minute), "timeout", client.TimeoutUsage)
	command.Flags().BoolVarP(&detach, "detach", "d", false, "start the drain, and return without waiting for it")
	command.MarkFlagsMutuallyExclusive("detach", "timeout")
	command.Flags().BoolVar(&abandon, "abandon-volumes", false, "do not wait for volumes to reach other hosts")
	return command
}

// UncordonCommand returns `colloid cells uncordon`.
func UncordonCommand(a *client.App) *cobra.Command {
	return &cobra.Command{
		Use:               "uncordon CELL",
		ValidArgsFunction: a.CompleteFirst(client.CellNames),
		Short:             "Let a drained host run workloads again",
		Example:           "  colloid cells uncordon node2",
		Args:              cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, arguments []string) error {
			return a.With(func(s *client.Session) error {
				id, host, err := setDrained(s, arguments[0], drainNo)
				if err != nil {
					return err
				}

				a.ForgetRebootDrain(id)
				a.Data("%s uncordoned", host)
				a.Talk("Running workloads stay where they are. To move some to this host, run `colloid cluster rebalance`.")
				a.Result.Add(client.KindCell, id, "uncordoned")
				return nil
			})
		},
	}
}

// Modes of a DRAIN request.
const (
	drainNo      = 0
	drainYes     = 1
	drainAbandon = 2 // drain even if volumes stay behind
)

// setDrained sets the drain mode of the named cell and returns its ID and display name.
func setDrained(s *client.Session, name string, drainMode byte) (cellID, host string, err error) {
	id, err := s.ResolveCell(name)
	if err != nil {
		return "", "", err
	}

	err = s.CheckCell(id, func(cell api.CellInfo) error {
		if cell.State == api.MemberGone && !cell.Drained && drainMode != drainAbandon { // a departed cell's drain flag can still be cleared
			return exit.Errorf(exit.Failed, "%s is gone: it left the cluster or was forgotten", name)
		}
		return nil
	})
	if err != nil {
		return "", "", err
	}

	value := "drain"
	if drainMode == drainNo {
		value = ""
	}

	status, _ := s.Status() // only for the name
	request := append(binary.BigEndian.AppendUint64(nil, volumes.VolumeCellID(id)), drainMode)
	err = s.Request(name, api.CodeDrain, request, func() error { return client.Declare(s, "cell."+id+".drain", value) })
	return id, client.WithHostNames(status, id), err
}

func drainCell(ctx context.Context, a *client.App, s *client.Session, name string, timeout time.Duration, abandon, detach bool) error {
	drainMode := byte(drainYes)
	if abandon {
		drainMode = drainAbandon
	}

	id, host, err := setDrained(s, name, drainMode)
	if err != nil {
		return err
	}

	a.ForgetRebootDrain(id)
	warnOfLastHost(s, id, host)
	if detach {
		a.Data("%s accepts no new workloads", host)
		a.Result.Add(client.KindCell, id, "cordoned")
		return nil
	}

	d := &drainWait{session: s, cell: id, abandon: abandon}
	if err := d.run(ctx, host, timeout); err != nil {
		return err
	}

	a.Data("%s is empty and accepts no new workloads", host)
	a.Talk("To use the host again, run `%s`.", cmdline.Format("colloid cells uncordon %s", host))
	a.Result.Add(client.KindCell, id, "drained")
	return nil
}

// warnOfLastHost warns if a drain can have no effect yet, because all other hosts are down or drained.
func warnOfLastHost(s *client.Session, cell, host string) {
	status, err := s.Status()
	if err != nil {
		return
	}

	takesWork := func(c api.CellInfo) bool { return c.ID != cell && c.State == api.MemberAlive && !c.Drained }
	if !slices.ContainsFunc(status.Cells, takesWork) {
		s.App.Talk("warning: no other host can take the workloads, so %s goes on running them, and starts new ones\n"+
			"  The drain takes effect when another host is available. To stop a project, use `colloid stop`.", host)
	}
}

// Drain drains a cell, and waits until only the workloads and volumes in staying are left on it. staying has the keys of
// workloads and the names of volumes. timeout is as for `colloid cells drain`.
func Drain(ctx context.Context, s *client.Session, cell string, staying []string, timeout time.Duration) error {
	id, host, err := setDrained(s, cell, drainYes)
	if err != nil {
		return err
	}

	d := &drainWait{session: s, cell: id, staying: staying}
	return d.run(ctx, host, timeout)
}

// Uncordon undoes Drain.
func Uncordon(s *client.Session, cell string) error {
	_, _, err := setDrained(s, cell, drainNo)
	return err
}

func (d *drainWait) run(ctx context.Context, host string, timeout time.Duration) error {
	d.progress = d.session.App.NewProgress("moving the workloads of "+host, timeout)
	defer d.progress.Clear()

	uncordon := cmdline.Format("colloid cells uncordon %s", host)
	began := time.Now()
	err := client.Await(ctx, func() *client.Session { return d.session }, func() (bool, error) { return d.isEmpty(ctx) })
	switch {
	case err == nil:
		return nil
	case d.lost != nil:
		return exit.Errorf(exit.Unreachable, "%s accepts no new workloads, but the drain cannot be monitored because the local "+
			"daemon is down: %w\n"+
			"  Repeat the command once the daemon is back.", host, d.lost)
	case errors.Is(err, client.ErrTimeout):
		waited := max(timeout, time.Since(began).Truncate(time.Minute))
		return exit.Errorf(exit.Failed, "%s is not empty after %v: %s\n"+
			"  The drain continues. Repeat the command to keep waiting, or cancel the drain with `%s`.",
			host, waited, d.left, uncordon)
	}
	return exit.Errorf(exit.Failed, "interrupted; %s is still draining, remaining: %s\n"+
		"  To cancel the drain, use `%s`.", host, d.left, uncordon)
}

// drainWait follows a drain.
type drainWait struct {
	session  *client.Session
	cell     string
	abandon  bool
	staying  []string // see Drain
	progress *client.Progress
	meter    volumes.Meter

	left string // what was last reported to be on the cell
	lost error  // why the daemon does not answer, or nil
}

func (d *drainWait) isEmpty(ctx context.Context) (bool, error) {
	a := d.session.App
	status := d.readStatus()
	if status == nil {
		return false, d.progress.Err()
	}

	status.Workloads = slices.DeleteFunc(status.Workloads, func(w api.WorkloadStatus) bool { return slices.Contains(d.staying, w.Key) })
	status.Volumes = slices.DeleteFunc(status.Volumes, func(v api.VolumeStatus) bool { return slices.Contains(d.staying, v.Name) })

	left := leftOn(status, d.cell)
	if !d.abandon {
		left = append(left, volumes.VolumesOn(status, d.cell)...)
	}
	if len(left) == 0 && ranPlan(status, d.cell) {
		d.warnIfDown(status)
		return true, nil
	}

	if line := strings.Join(left, ", "); line != d.left && line != "" {
		a.Talk("still on %s: %s", client.CellName(status, d.cell), line)
		d.left = line
	}

	d.measure(ctx, status)
	return false, d.progress.Err()
}

// warnIfDown keeps a failover, which can lose writes, from passing for an orderly move.
func (d *drainWait) warnIfDown(status *api.Status) {
	isDown := func(c api.CellInfo) bool { return c.ID == d.cell && c.State == api.MemberDead }
	if slices.ContainsFunc(status.Cells, isDown) {
		d.session.App.Talk("warning: %s is down, so its workloads may have failed over instead of stopping cleanly\n"+
			"  Check `colloid status` before you work on another host.", client.CellName(status, d.cell))
	}
}

// measure follows the volumes and images that other cells need before they can take over.
func (d *drainWait) measure(ctx context.Context, status *api.Status) {
	moving := slices.DeleteFunc(slices.Clone(status.Volumes), func(v api.VolumeStatus) bool {
		return !slices.ContainsFunc(v.Replicas, func(r api.VolumeReplica) bool { return r.Cell == d.cell })
	})
	bytes := d.meter.Read(ctx, d.session, status, moving)

	work := bytes
	for _, w := range status.Workloads {
		if slices.ContainsFunc(w.Instances, func(i api.InstanceInfo) bool { return i.Cell == d.cell }) {
			fetch := client.FetchOf(&w)
			bytes += fetch.Bytes
			work += fetch.Work + 1 // a workload that leaves is progress too
		}
	}

	d.progress.Advance(work)
	d.progress.Show(bytes, 0)
}

// readStatus returns nil while the daemon does not answer, and connects to it again once it has restarted.
func (d *drainWait) readStatus() *api.Status {
	a := d.session.App
	if d.lost != nil {
		s, err := a.Dial()
		if err != nil {
			d.lost = err
			return nil
		}
		a.AtExit(s.Close)
		d.session = s
	}

	status, err := d.session.Status()
	wasLost := d.lost != nil
	d.lost = err
	if err != nil {
		if !wasLost {
			a.Talk("colloid: lost the connection to the local daemon; reconnecting")
		}
		return nil
	}

	if wasLost {
		a.Talk("colloid: reconnected to the daemon")
	}
	return status
}

// ranPlan reports whether status reflects the drain request.
func ranPlan(status *api.Status, id string) bool {
	for _, c := range status.Cells {
		if c.ID == id {
			return c.Drained
		}
	}
	return true // the cell has left
}

// leftOn lists the instances still on a cell, with the reason if known.
func leftOn(status *api.Status, id string) []string {
	var left []string
	for _, w := range status.Workloads {
		for _, i := range w.Instances {
			if i.Cell != id || i.ExitCode != nil || i.State == "unreachable" {
				continue
			}
			text := fmt.Sprintf("%s (%s)", client.NameOf(w.Key), output.Printable(string(i.State)))
			if i.State == api.InstanceReady {
				text = client.NameOf(w.Key)
			}
			if w.State == "unsatisfied" {
				text = fmt.Sprintf("%s (%s, %s)", client.NameOf(w.Key), output.Printable(string(i.State)), output.Printable(client.WithHostNames(status, w.Reason)))
			}
			left = append(left, text)
		}
	}

	return left
}

// drainedCell returns the cell ID in a drain key.
func drainedCell(key string) (cell string, ok bool) {
	cell, ok = strings.CutPrefix(key, "cell.")
	if !ok {
		return "", false
	}
	return strings.CutSuffix(cell, ".drain")
}
