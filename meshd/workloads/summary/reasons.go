package summary

import (
	"fmt"
	"strings"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/workloads/job"
)

// endedState derives a workload's state from its finished instances. One failure fails the workload, while success
// requires every replica. The state is "ok" if some have succeeded and the rest are ready. The last result is false if
// none of these applies.
func endedState(status *api.WorkloadStatus) (state api.WorkloadState, reason string, ok bool) {
	ended := 0
	for _, instance := range status.Instances {
		if !instance.Placed || instance.Digest != status.Digest {
			continue
		}

		switch instance.State {
		case api.InstanceFailed:
			return api.WorkloadFailed, fmt.Sprintf("%s on %s%s", ExitText(instance), instance.Cell, whyUnknown(instance)), true
		case api.InstanceEnded:
			ended++
		}
	}

	switch {
	case ended > 0 && ended >= status.Replicas:
		return api.WorkloadEnded, "", true
	case ended > 0 && ended+status.Ready >= status.Replicas:
		return "ok", "", true // the others still run
	}

	return "", "", false
}

// afterFailure completes the reason of a failed workload with what happens next.
func (f *Facts) afterFailure() string {
	if f.NextRun != 0 {
		return "; next run at " + job.FormatTime(f.NextRun)
	}
	return TextNoRestart
}

// ExitText describes how an instance exited.
func ExitText(instance api.InstanceInfo) string {
	switch {
	case instance.ExitCode == nil || *instance.ExitCode < 0:
		return "exited, exit code unknown"
	case *instance.ExitCode == 0:
		return "ended (exit 0)"
	}
	return fmt.Sprintf("failed (exit %d)", *instance.ExitCode)
}

// whyUnknown explains an exit that the instance's own log cannot, because it never ran or was killed.
func whyUnknown(instance api.InstanceInfo) string {
	reason := strings.TrimSuffix(instance.Reason, TextNoRestart)
	exitedByItself := instance.ExitCode != nil && *instance.ExitCode >= 0 && *instance.ExitCode != workload.ExitTimedOut
	if reason == "" || exitedByItself {
		return ""
	}
	return ": " + reason
}

// TextNoRestart is appended to the reason of a finished local instance.
const TextNoRestart = ", will not be restarted"

// Notes warns about limits in spec that are not enforced.
func Notes(spec *workload.Spec) (notes []string) {
	if spec == nil {
		return nil
	}

	if spec.DiskMiB > 0 && spec.Runtime == workload.RuntimeProcess {
		notes = append(notes, fmt.Sprintf("disk limit of %d MiB not enforced: it is used only for placement", spec.DiskMiB))
	}
	if paths := spec.AnonymousVolumes(); len(paths) > 0 {
		notes = append(notes, fmt.Sprintf("the image's VOLUME %s stays on one host, and is not backed up; to replicate it, save its files "+
			"with `colloid cp`, mount a volume there, run `colloid up --force`, and copy the files back", strings.Join(paths, ", ")))
	}
	if spec.IsProxy() && !spec.IsDirectProxy() && !spec.ProxyProtocol {
		notes = append(notes, "behind an edge, this proxy sees one address for all public clients; to see their own, set proxy_protocol")
	}
	return notes
}

// endedReason explains why an instance exited, or names the cell to ask if the reason did not fit in its endpoint.
func endedReason(instances []api.InstanceInfo) string {
	for _, instance := range instances {
		switch {
		case instance.State != api.InstanceBackoff:
		case instance.Reason != "":
			return "on " + instance.Cell + ": " + instance.Reason
		default:
			return "an instance has exited: run `colloid explain` on " + instance.Cell + " for details"
		}
	}

	return ""
}

// notReadyReason returns an instance's health check failure or, for a local instance, its startup progress. Progress
// changes too often to replicate.
func notReadyReason(instances []api.InstanceInfo) string {
	for _, instance := range instances {
		if (instance.State == api.InstanceStarting || instance.State == api.InstanceUnready) &&
			instance.Reason != "" {
			return "on " + instance.Cell + ": " + instance.Reason
		}
	}
	return ""
}

// unsupervisedReason returns a reason naming the first unsupervised instance's cell, or "".
func unsupervisedReason(instances []api.InstanceInfo) string {
	for _, instance := range instances {
		if instance.State == api.InstanceUnsupervised {
			return "unknown because " + instance.Cell + " has lost its runnerd; its instances are probably still running"
		}
	}
	return ""
}

func isPaused(info api.InstanceInfo) bool { return info.State == api.InstancePaused }
