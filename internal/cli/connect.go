package cli

import (
	"context"
	"encoding/binary"
	"fmt"
	"time"

	"colloid.net/ipc/api"
	"github.com/spf13/cobra"
)

// parseTarget parses HOST[:PORT][#KEY].
func parseTarget(text string) (api.Target, error) {
	t, err := api.ParseTarget(text)
	if err != nil {
		return t, fail(ExitUsage, "%w", err)
	}
	return t, nil
}

func leaveCommand(a *app) *cobra.Command {
	var drain time.Duration
	var force, abandon bool
	command := &cobra.Command{
		Use:   "leave",
		Short: "Remove this cell from its cluster",
		Long: `Moves this cell's workloads to other cells, waits up to --drain for the replacements to become ready, stops the
local instances and shuts down the daemon. If a serving instance has no ready replacement by then, the cell stays,
unless --force is given. If this is the last cell, its workloads stop.

A cell refuses to leave while it runs a workload that is in conflict or cannot be decoded, because no other cell
would take over. Resolve the key first, or use --force to stop the instance anyway. It also refuses while runnerd
is down; --force then leaves the instances running, lists them and exits with status 1.

Volumes move to other cells first, and the leave is cancelled if that takes longer than --drain. With
--abandon-volumes the cell does not wait for them, and their data stays on this machine.`,
		Example: "  colloid leave --drain 2m",
		Args:    cobra.NoArgs,
		RunE: func(command *cobra.Command, _ []string) error {
			seconds := int64((drain + time.Second - 1) / time.Second)
			if drain < 0 || seconds > 1<<16-1 {
				return fail(ExitUsage, "--drain %v: use 0s to %ds", drain, 1<<16-1)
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
			return a.with(func(s *session) error { return leaveCluster(command.Context(), a, s, request, drain) })
		},
	}
	command.Flags().DurationVar(&drain, "drain", 30*time.Second, "maximum time to wait for replacements on other cells")
	command.Flags().BoolVar(&force, "force", false, "leave even if local workloads are in conflict or runnerd is down")
	command.Flags().BoolVar(&abandon, "abandon-volumes", false, "leave even if volume data stays behind on this cell")
	return command
}

// Flags of a LEAVE request.
const (
	leaveForce   = 1
	leaveAbandon = 2
)

// leaveSlack is added to the drain timeout to cover the stop grace period.
const leaveSlack = 30 * time.Second

// leaveCluster asks the daemon to leave and waits for it to exit. It prints progress only after the request is
// accepted.
func leaveCluster(ctx context.Context, a *app, s *session, request []byte, drain time.Duration) error {
	last := lastCell{app: a}
	last.look()
	answer := make(chan error, 1)
	var left api.LeaveReply // valid after the reply
	go func() { answer <- s.callOptional(api.CodeLeave, request, &left) }()
	limit := time.Now().Add(drain + leaveSlack)
	said, accepted := false, false
	for {
		last.look()
		select {
		case err := <-answer:
			if err != nil && !(said && daemonGone(a)) {
				return s.explain("leave", err)
			}
			accepted, answer = true, nil
		case <-ctx.Done():
			return fail(ExitError, "interrupted; the cell is still leaving")
		case <-time.After(200 * time.Millisecond):
		}
		state, err := daemonState(a)
		if accepted || state == "leaving" {
			last.say()
		}
		if accepted && (err != nil || state == "gone") {
			if len(left.Left) > 0 {
				return leftRunning(left.Left)
			}
			a.data("left the cluster")
			return nil
		}
		if !said && state == "leaving" {
			a.talk("leaving; waiting up to %v for workloads to move", drain)
			said = true
		}
		if time.Now().After(limit) {
			return fail(ExitError, "this cell is still %s: see colloid status", printable(state))
		}
	}
}

// lastCell warns that the configuration will be lost because this is the only cell or all others are leaving too.
type lastCell struct {
	app  *app
	text string // empty if no warning is needed
	said bool
}

func (l *lastCell) look() {
	if l.text != "" {
		return
	}
	s, err := l.app.dial()
	if err != nil {
		return
	}
	defer s.close()
	status, err := s.status(false)
	if err != nil || len(status.Workloads) == 0 || status.Cell.State == "gone" {
		return
	}
	for _, c := range status.Cells {
		if !c.Self && c.State != "leaving" && c.State != "gone" {
			return // even an unreachable cell has the configuration and may return
		}
	}
	l.text = fmt.Sprintf("no other cell remains: the configuration of %s will be lost",
		counted(len(status.Workloads), "workload"))
}

// say prints the warning, at most once. Call it when the leave has been accepted.
func (l *lastCell) say() {
	if l.text != "" && !l.said {
		l.said = true
		l.app.talk("colloid: %s", l.text)
	}
}

// leftRunning returns an error that lists the orphaned instances and how to stop them.
func leftRunning(left []api.LeftInstance) error {
	run := "run"
	if len(left) == 1 {
		run = "runs"
	}
	f := &failure{exit: ExitError, lines: []string{
		fmt.Sprintf("left the cluster, but %s still %s here:", counted(len(left), "instance"), run),
	}}
	for _, l := range left {
		line := fmt.Sprintf("%s/%d", printable(l.Key), l.Slot)
		if l.PID > 0 {
			line += fmt.Sprintf(", process %d: stop it with `kill %d`", l.PID, l.PID)
		}
		f.lines = append(f.lines, line)
	}
	f.lines = append(f.lines, "starting `colloid` again with this state directory also stops them")
	return f
}

// daemonState returns the daemon's lifecycle state, using a new connection.
func daemonState(a *app) (string, error) {
	probe, err := a.dial()
	if err != nil {
		return "", err
	}
	defer probe.close()
	reply, err := probe.hello()
	if err != nil {
		return "", err
	}
	return reply.State, nil
}

// daemonGone reports whether the daemon has stopped responding.
func daemonGone(a *app) bool {
	_, err := daemonState(a)
	return err != nil
}
