package cluster

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/cli/volumes"
	"colloid.net/ipc/api"
)

// drainInterval is how often drain polls the status.
const drainInterval = 500 * time.Millisecond

// DrainCommand returns `colloid cells drain`.
func DrainCommand(a *client.App) *cobra.Command {
	var timeout time.Duration
	var abandon bool
	command := &cobra.Command{
		Use:               "drain CELL",
		ValidArgsFunction: a.CompleteFirst(client.CellNames),
		Short:             "Move all workloads off a cell and stop scheduling on it",
		Long: `CELL is a cell ID, a unique ID prefix or a host name. The command can run on any cell. Each instance stops once
its replacement is ready, and the cell gets no new work until "colloid cells uncordon". The command waits until the cell
is empty, even if the local daemon restarts. After --timeout it lists the remaining instances and exits with
status 1.

A stateless replica stops without a replacement if every other cell has one already and max_unavailable allows it.

Volumes move with their instances and lose no writes. The cell remains a replica of them unless another cell can
take its place. The command also waits while a synchronous volume would lose its majority without the cell.`,
		Example: "  colloid cells drain node2 --timeout 10m",
		Args:    cobra.ExactArgs(1),
		RunE: func(command *cobra.Command, arguments []string) error {
			return a.With(func(s *client.Session) error {
				return drainCell(command.Context(), a, s, arguments[0], timeout, abandon)
			})
		},
	}

	command.Flags().DurationVar(&timeout, "timeout", 5*time.Minute, "maximum time to wait (0 returns immediately)")
	command.Flags().BoolVar(&abandon, "abandon-volumes", false, "do not wait for volumes to reach other cells")
	return command
}

// UncordonCommand returns `colloid cells uncordon`.
func UncordonCommand(a *client.App) *cobra.Command {
	return &cobra.Command{
		Use:               "uncordon CELL",
		ValidArgsFunction: a.CompleteFirst(client.CellNames),
		Short:             "Resume scheduling on a drained cell",
		Example:           "  colloid cells uncordon node2",
		Args:              cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, arguments []string) error {
			return a.With(func(s *client.Session) error {
				id, host, err := setDrained(s, arguments[0], drainNo)
				if err != nil {
					return err
				}
				a.Data("%s uncordoned", host)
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
			return exit.Errorf(exit.Failed, "cell %s is gone: it left the cluster or was forgotten", id)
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

	status, _ := s.Status(false) // only for the name
	request := append(binary.BigEndian.AppendUint64(nil, volumes.VolumeCellID(id)), drainMode)
	err = s.Request("cell "+id, api.CodeDrain, request, func() error { return client.Declare(s, "cell."+id+".drain", value) })
	return id, client.WithHostNames(status, id), err
}

func drainCell(ctx context.Context, a *client.App, s *client.Session, name string, timeout time.Duration, abandon bool) error {
	if timeout < 0 {
		return exit.Errorf(exit.Usage, "--timeout is %v, expected 0 (do not wait) or more", timeout)
	}

	drainMode := byte(drainYes)
	if abandon {
		drainMode = drainAbandon
	}

	id, host, err := setDrained(s, name, drainMode)
	if err != nil {
		return err
	}
	if timeout == 0 {
		a.Data("%s accepts no new workloads", host)
		a.Result.Add(client.KindCell, id, "cordoned")
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	last := ""
	var left []string
	for {
		status, again, err := statusAgain(ctx, a, s)
		if err != nil {
			return exit.Errorf(exit.Unreachable, "%s accepts no new workloads, but the drain cannot be monitored because the "+
				"local daemon is down: %w", host, err)
		}
		if again != s { // the caller closes the original session
			defer again.Close()
			s = again
		}
		left = leftOn(status, id)
		if !abandon {
			left = append(left, volumes.VolumesOn(status, id)...)
		}

		if len(left) == 0 && ranPlan(status, id) {
			a.Data("%s is empty and accepts no new workloads", client.WithHostNames(status, id))
			a.Result.Add(client.KindCell, id, "drained")
			return nil
		}
		if line := strings.Join(left, ", "); line != last {
			a.Talk("colloid: still on %s: %s", client.CellName(status, id), output.OrDash(line))
			last = line
		}

		select {
		case <-ctx.Done():
			if !errors.Is(ctx.Err(), context.DeadlineExceeded) {
				return exit.Errorf(exit.Failed, "interrupted; %s is still draining, remaining: %s",
					id, strings.Join(left, ", "))
			}
			return exit.Errorf(exit.Failed, "%s accepts no new workloads but is not empty after %v: %s", id, timeout, strings.Join(left, ", "))
		case <-time.After(drainInterval):
		}
	}
}

// statusAgain fetches the status, reconnecting to a restarted daemon until ctx is done.
func statusAgain(ctx context.Context, a *client.App, s *client.Session) (*api.Status, *client.Session, error) {
	first := s
	said := false
	for {
		var status *api.Status
		var err error
		if s == nil {
			s, err = a.Dial()
		}

		if err == nil {
			status, err = s.Status(false)
			if err == nil {
				if said {
					a.Talk("colloid: reconnected to the daemon")
				}
				return status, s, nil
			}

			if s != first {
				s.Close()
			}

			s = nil
		}

		if !said {
			a.Talk("colloid: lost the connection to the local daemon; reconnecting")
			said = true
		}

		select {
		case <-ctx.Done():
			return nil, first, err
		case <-time.After(drainInterval):
		}
	}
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
			if w.State == "unsatisfied" {
				text = fmt.Sprintf("%s (%s, %s)", client.NameOf(w.Key), output.Printable(string(i.State)), output.Printable(w.Reason))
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
