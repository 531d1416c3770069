package cluster

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/cli/security"
	"colloid.net/internal/timetext"
	"colloid.net/ipc/api"
)

// LeaveCommand returns `colloid cells leave`.
func LeaveCommand(a *client.App) *cobra.Command {
	var drain time.Duration
	var force, abandon, yes bool
	command := &cobra.Command{
		Use:   "leave",
		Short: "Remove this host from its cluster",
		Long: `Moves this host's workloads and volumes to other hosts, and then shuts down Colloid on this host. If this is the
last host, its workloads stop.

The host stays in the cluster in these cases:

  - A serving instance has no ready replacement within the time of --drain. --force stops the instance anyway.
  - A volume has not moved within that time. --abandon-volumes leaves the volume's data on this host.
  - The host runs a workload that is in conflict or cannot be decoded, which no other host would take over.
    Resolve the conflict first, or use --force to stop the instance.
  - runnerd is down. --force then leaves the instances running, lists them and exits with status 1.`,
		Example: "  colloid cells leave --drain 2m",
		Args:    cobra.NoArgs,
		Annotations: client.Properties{
			Scope:     client.ScopeCell,
			Immediate: true,
			Effect:    &client.Object{Kind: client.KindSetting, Name: "membership", Result: "ended"},
		}.Annotations(),
		RunE: func(command *cobra.Command, _ []string) error {
			seconds := int64((drain + time.Second - 1) / time.Second)
			if drain < 0 || seconds > 1<<16-1 {
				return exit.Errorf(exit.Usage, "--drain %v: use 0s to %ds", drain, 1<<16-1)
			}

			request := binary.BigEndian.AppendUint16(nil, uint16(seconds))
			if force || abandon {
				flags := byte(0)
				if force {
					flags |= leaveForce
				}
				if abandon {
					flags |= leaveAbandon
				}
				request = append(request, flags)
			}

			return a.With(func(s *client.Session) error {
				if err := confirmLeave(a, s, yes); err != nil {
					return err
				}
				return leaveAndDrop(command.Context(), a, s, request, drain)
			})
		},
	}

	command.Flags().Var(timetext.Flag(&drain, 30*time.Second), "drain", "maximum time to wait for replacements on other hosts")
	command.Flags().BoolVar(&force, "force", false, "leave even if local workloads are in conflict or runnerd is down")
	command.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask before ending the cluster's backups or notifications")
	command.Flags().BoolVar(&abandon, "abandon-volumes", false, "leave even if volume data stays behind on this host")
	return command
}

// Flags of a LEAVE request.
const (
	leaveForce   = 1
	leaveAbandon = 2
)

// leaveSlack is added to the drain timeout to cover the stop grace period.
const leaveSlack = 30 * time.Second

// leaveAndDrop is like leaveCluster, but also removes the key of the host's link, and a remote host from the operator's contexts.
func leaveAndDrop(ctx context.Context, a *client.App, s *client.Session, request []byte, drain time.Duration) error {
	status, err := s.Status()
	if err != nil {
		return err
	}

	keys := security.LinkKeysOf(s, status, status.Cell.ID)
	if err := leaveCluster(ctx, a, s, request, drain); err != nil {
		return err
	}

	defer keys.Remove(ctx, a)
	if s.Relay == nil {
		return nil
	}
	return a.DropCells(status.Cell.Cluster, []string{status.Cell.ID}, client.CellsLeft)
}

// leaveCluster asks the daemon to leave and waits for it to exit. It prints progress only after the request is
// accepted.
func leaveCluster(ctx context.Context, a *client.App, s *client.Session, request []byte, drain time.Duration) error {
	last := lastCell{app: a}
	last.look()
	answer := make(chan error, 1)
	var left api.LeaveReply // valid after the reply
	go func() { answer <- s.CallOptional(api.CodeLeave, request, &left) }()
	limit := time.Now().Add(drain + leaveSlack)

	said, accepted := false, false
	err := client.Poll(ctx, 200*time.Millisecond, func() (bool, error) {
		last.look()
		select {
		case err := <-answer:
			if err != nil && !(said && daemonGone(a)) {
				return false, s.Explain("leave", err)
			}
			accepted, answer = true, nil
		default:
		}

		state, err := daemonState(a)
		if accepted || state == "leaving" {
			last.say()
		}

		if accepted && (err != nil || state == "gone") {
			if len(left.Left) > 0 {
				return false, leftRunning(left.Left)
			}
			a.Data("left the cluster")
			a.Talk("the host may keep %s, and keeps the credentials in /etc/colloid: erase its disk before you give it away", client.LeftOnDisk)
			return true, nil
		}

		if !said && state == "leaving" {
			a.Talk("leaving; waiting up to %v for workloads to move", drain)
			said = true
		}
		if time.Now().After(limit) {
			return false, exit.Errorf(exit.Failed, "this cell is still %s\n  See `colloid status`.", output.Printable(state))
		}
		return false, nil
	})
	if errors.Is(err, context.Canceled) {
		return exit.Errorf(exit.Failed, "interrupted; the cell is still leaving")
	}
	return err
}

// lastCell warns that the configuration will be lost because this is the only cell or all others are leaving too.
type lastCell struct {
	app  *client.App
	text string // empty if no warning is needed
	said bool
}

func (l *lastCell) look() {
	if l.text != "" {
		return
	}

	s, err := l.app.Dial()
	if err != nil {
		return
	}
	defer s.Close()

	status, err := s.Status()
	if err != nil || len(status.Workloads) == 0 || status.Cell.State == api.PhaseGone {
		return
	}

	for _, c := range status.Cells {
		if !c.Self && c.State != api.MemberLeaving && c.State != api.MemberGone {
			return // even an unreachable cell has the configuration and may return
		}
	}

	l.text = fmt.Sprintf("no other cell remains: the configuration of %s will be lost",
		output.Counted(len(status.Workloads), "workload"))
}

// say prints the warning, at most once. Call it when the leave has been accepted.
func (l *lastCell) say() {
	if l.text != "" && !l.said {
		l.said = true
		l.app.Talk("colloid: %s", l.text)
	}
}

// leftRunning returns an error that lists the orphaned instances and how to stop them.
func leftRunning(left []api.LeftInstance) error {
	run := "run"
	if len(left) == 1 {
		run = "runs"
	}

	f := &exit.Error{Code: exit.Failed, Lines: []string{
		fmt.Sprintf("left the cluster, but %s still %s here:", output.Counted(len(left), "instance"), run),
	}}
	for _, l := range left {
		line := fmt.Sprintf("%s/%d", output.Printable(client.NameOf(l.Key)), l.Slot)
		if l.PID > 0 {
			line += fmt.Sprintf(", process %d: stop it with `kill %d`", l.PID, l.PID)
		}
		f.Lines = append(f.Lines, line)
	}

	f.Lines = append(f.Lines, "starting `colloid` again with this state directory also stops them")
	return f
}

// daemonState returns the daemon's lifecycle state, using a new connection.
func daemonState(a *client.App) (string, error) {
	probe, err := a.Dial()
	if err != nil {
		return "", err
	}
	defer probe.Close()

	reply, err := probe.Hello()
	if err != nil {
		return "", err
	}

	return string(reply.State), nil
}

// daemonGone reports whether the daemon has stopped responding.
func daemonGone(a *client.App) bool {
	_, err := daemonState(a)
	return err != nil
}
