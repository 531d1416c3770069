package deploy

import (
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

// ShowRollout prints the versions of a workload's replicas. Its error has the exit status for that state.
func ShowRollout(s *client.Session, key string, format client.OutputFormat) error {
	status, err := s.Status()
	if err != nil {
		return err
	}

	w := client.FindWorkload(status, key)
	if w == nil {
		return s.UnknownWorkload(key)
	}

	code := rolloutExit(w, beforeSettling)
	if code == exit.OK && w.Replicas > 0 && isUnanswered(status, w) {
		code, w.Reason = exit.NeedsOperator, "but a route has not worked since this release"
	}

	if format != client.FormatJSON {
		w.Reason = client.WithHostNames(status, w.Reason)
		for i := range w.Instances {
			w.Instances[i].Cell = client.WithHostNames(status, w.Instances[i].Cell)
		}
	}
	return printRollout(s.App, w, format, code)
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

// Values for the settled argument of rolloutExit.
const (
	beforeSettling = false
	afterSettling  = true
)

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
