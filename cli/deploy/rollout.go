package deploy

import (
	"context"
	"errors"
	"fmt"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// rolloutKey returns the key of one field of a workload's rollout state.
func rolloutKey(key, field string) string {
	_, name, _ := workload.SplitKey(key)
	return "rollout." + name + "." + field
}

// ShowRollout prints the versions of a workload's replicas. With wait, it first waits until the rollout is over.
func ShowRollout(ctx context.Context, a *client.App, s *client.Session, name string, format client.OutputFormat, wait bool) error {
	key, err := s.FullKey(name)
	if err != nil {
		return err
	}

	transfers := newTransfers(a, 0)
	defer transfers.Clear()

	last := ""
	isConfirmed := false // by a peer, since the rollout was last seen in progress
	var w *api.WorkloadStatus
	err = s.Await(ctx, func() (bool, error) {
		status, err := s.Status()
		if err != nil {
			return false, err
		}

		w = client.FindWorkload(status, key)
		if w == nil {
			return false, s.UnknownWorkload(key)
		}
		if format != client.FormatJSON {
			w.Reason = client.WithHostNames(status, w.Reason)
			for i := range w.Instances {
				w.Instances[i].Cell = client.WithHostNames(status, w.Instances[i].Cell)
			}
		}

		code := rolloutExit(w, wait)
		if line := rolloutLine(w); wait && line != last && format != client.FormatJSON {
			a.Talk("%s", line)
			last = line
		}

		needsConfirmation := wait && code == exit.OK && !isConfirmed
		isOver := !wait || code != exit.Failed
		if isOver && !needsConfirmation {
			transfers.Clear()
			return true, printRollout(a, w, format, code)
		}
		if format != client.FormatJSON {
			transfers.follow(ctx, s, status, []string{client.NameOf(key)})
		}

		// A peer may know a later revision, so the status is read again after it has answered.
		isConfirmed = false
		if needsConfirmation {
			peers, err := s.CatchUp()
			isConfirmed = err == nil && peers.Confirms()
		}
		return false, nil
	})
	if w != nil && ctx.Err() != nil && errors.Is(err, ctx.Err()) {
		transfers.Clear()
		return printRollout(a, w, format, exit.Failed)
	}
	return err
}

// WorkloadStatus returns the status of one workload.
func WorkloadStatus(s *client.Session, key string) (*api.WorkloadStatus, error) {
	status, err := s.Status()
	if err != nil {
		return nil, err
	}

	for i := range status.Workloads {
		if status.Workloads[i].Key == key {
			return &status.Workloads[i], nil
		}
	}

	return nil, exit.Errorf(exit.Failed, "%s: not found\n  List the workloads with `colloid ps`.", client.NameOf(key))
}

// afterSettling is a value for the settled argument of rolloutExit.
const afterSettling = true

// rolloutExit returns the exit status for a workload's state: exit.Failed while the rollout is in progress.
func rolloutExit(w *api.WorkloadStatus, settled bool) int {
	switch w.State {
	case "failed", "held", "stalled", "conflict", "invalid":
		return exit.NeedsOperator
	case "ended", "scheduled": // a job that has completed, or waits for its next run
		return exit.OK
	case "ok":
		running := 0
		for _, instance := range w.Instances {
			if instance.State == "unreachable" {
				continue
			}
			if instance.Digest != w.Digest {
				return exit.Failed // an old instance is still running
			}
			if instance.ExitCode == nil {
				running++
			}
		}

		if running > w.Replicas {
			return exit.Failed // an instance that was scaled away is still stopping
		}
		if !settled || w.Good || w.Replicas == 0 {
			return exit.OK
		}
	}

	return exit.Failed
}

func rolloutLine(w *api.WorkloadStatus) string {
	line := fmt.Sprintf("%s: %s%s, %d of %d ready in version %s",
		client.NameOf(w.Key), output.Printable(string(w.State)), reason(w.Reason), w.Ready,
		w.Replicas, output.Printable(w.Digest))
	if w.Ready < w.Replicas && w.Serving > w.Ready {
		line += fmt.Sprintf(", %d serving in total", w.Serving)
	}
	return line
}

func printRollout(a *client.App, w *api.WorkloadStatus, format client.OutputFormat, code int) error {
	if format == client.FormatJSON {
		if err := a.PrintJSON(w); err != nil {
			return err
		}
	} else if err := printReplicas(a, w); err != nil {
		return err
	}

	if code != exit.OK {
		return exit.Silent(code)
	}

	return nil
}

func printReplicas(a *client.App, w *api.WorkloadStatus) error {
	output.PrintWrapped(a.Output, "", rolloutLine(w))
	t := output.NewTable(a.Output, "CELL", "SLOT", "VERSION", "STATE", "RESTARTS")
	for _, i := range w.Instances {
		version := "old " + i.Digest
		switch i.Digest {
		case w.Digest:
			version = "new " + i.Digest
		case w.Desired:
			version = "failed " + i.Digest
		}
		t.Row(i.Cell, fmt.Sprint(i.Slot), version, string(i.State)+reason(i.Reason), fmt.Sprint(i.Restarts))
	}

	return t.Flush()
}

// reason formats text as a suffix, or returns "" if it is empty.
func reason(text string) string {
	if text == "" {
		return ""
	}
	return ", " + output.Printable(text)
}
