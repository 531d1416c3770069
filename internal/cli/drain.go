package cli

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"time"

	"colloid.net/ipc/api"
	"github.com/spf13/cobra"
)

// drainInterval is how often drain polls the status.
const drainInterval = 500 * time.Millisecond

func drainCommand(a *app) *cobra.Command {
	var timeout time.Duration
	var abandon bool
	command := &cobra.Command{
		Use:               "drain CELL",
		ValidArgsFunction: a.completeFirst(cellNames),
		Short:             "Move all workloads off a cell and stop scheduling on it",
		Long: `CELL is a cell ID, a unique ID prefix or a host name. The command can run on any cell. Each instance stops once
its replacement is ready, and the cell gets no new work until "colloid uncordon". The command waits until the cell
is empty, even if the local daemon restarts. After --timeout it lists the remaining instances and exits with
status 1.

Volumes move with their instances and lose no writes. The cell remains a replica of them unless another cell can
take its place.`,
		Example: "  colloid drain node2 --timeout 10m",
		Args:    cobra.ExactArgs(1),
		RunE: func(command *cobra.Command, arguments []string) error {
			return a.with(func(s *session) error { return drainCell(command.Context(), a, s, arguments[0], timeout, abandon) })
		},
	}
	command.Flags().DurationVar(&timeout, "timeout", 5*time.Minute, "maximum time to wait (0 returns immediately)")
	command.Flags().BoolVar(&abandon, "abandon-volumes", false, "do not wait for volumes to reach other cells")
	return command
}

func uncordonCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:               "uncordon CELL",
		ValidArgsFunction: a.completeFirst(cellNames),
		Short:             "Resume scheduling on a drained cell",
		Example:           "  colloid uncordon node2",
		Args:              cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, arguments []string) error {
			return a.with(func(s *session) error {
				_, host, err := s.setDrained(arguments[0], drainNo)
				if err != nil {
					return err
				}
				a.data("%s uncordoned", host)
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
func (s *session) setDrained(name string, drainMode byte) (cellID, host string, err error) {
	status, err := s.status(false)
	if err != nil {
		return "", "", err
	}
	cell, err := findCell(status.Cells, name)
	if err != nil {
		return "", "", err
	}
	if cell.State == "gone" && !cell.Drained && drainMode != drainAbandon { // a departed cell's drain flag can still be cleared
		return "", "", fail(ExitError, "cell %s is gone: it left the cluster or was forgotten", cell.ID)
	}
	var id uint64
	if _, err := fmt.Sscanf(cell.ID, "%016x", &id); err != nil {
		return "", "", fail(ExitError, "invalid cell ID %q from the daemon: %w", printable(cell.ID), err)
	}
	err = s.call(api.CodeDrain, append(binary.BigEndian.AppendUint64(nil, id), drainMode), nil)
	return cell.ID, withHostNames(status, cell.ID), s.explain("cell "+cell.ID, err)
}

func drainCell(ctx context.Context, a *app, s *session, name string, timeout time.Duration, abandon bool) error {
	if timeout < 0 {
		return fail(ExitUsage, "--timeout is %v, expected 0 (do not wait) or more", timeout)
	}
	drainMode := byte(drainYes)
	if abandon {
		drainMode = drainAbandon
	}
	id, host, err := s.setDrained(name, drainMode)
	if err != nil {
		return err
	}
	if timeout == 0 {
		a.data("%s accepts no new workloads", host)
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	last := ""
	var left []string
	for {
		status, again, err := statusAgain(ctx, a, s)
		if err != nil {
			return fail(ExitUnreachable, "%s accepts no new workloads, but the drain cannot be monitored because the "+
				"local daemon is down: %w", host, err)
		}
		if again != s { // the caller closes the original session
			defer again.close()
			s = again
		}
		if left = leftOn(status, id); !abandon {
			left = append(left, volumesOn(status, id)...)
		}
		if len(left) == 0 && ranPlan(status, id) {
			a.data("%s is empty and accepts no new workloads", withHostNames(status, id))
			return nil
		}
		if line := strings.Join(left, ", "); line != last {
			a.talk("colloid: still on %s: %s", cellName(status, id), orDash(line))
			last = line
		}
		select {
		case <-ctx.Done():
			if !errors.Is(ctx.Err(), context.DeadlineExceeded) {
				return fail(ExitError, "interrupted; %s is still draining, remaining: %s",
					id, strings.Join(left, ", "))
			}
			return fail(ExitError, "%s accepts no new workloads but is not empty after %v: %s", id, timeout, strings.Join(left, ", "))
		case <-time.After(drainInterval):
		}
	}
}

// statusAgain fetches the status, reconnecting to a restarted daemon until ctx is done.
func statusAgain(ctx context.Context, a *app, s *session) (*api.Status, *session, error) {
	first := s
	said := false
	for {
		var status *api.Status
		var err error
		if s == nil {
			s, err = a.dial()
		}
		if err == nil {
			if status, err = s.status(false); err == nil {
				if said {
					a.talk("colloid: reconnected to the daemon")
				}
				return status, s, nil
			}
			if s != first {
				s.close()
			}
			s = nil
		}
		if !said {
			a.talk("colloid: lost the connection to the local daemon; reconnecting")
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
			text := fmt.Sprintf("%s (%s)", w.Key, printable(i.State))
			if w.State == "unsatisfied" {
				text = fmt.Sprintf("%s (%s, %s)", w.Key, printable(i.State), printable(w.Reason))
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
