package workloads

import (
	"fmt"
	"strings"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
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
			return api.WorkloadFailed, fmt.Sprintf("%s on cell %s%s", exitText(instance), instance.Cell, whyUnknown(instance)), true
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
func (v *workloadView) afterFailure() string {
	if v.nextRun != 0 {
		return "; next run at " + formatUnix(v.nextRun)
	}
	return textNoRestart
}

// exitText describes how an instance exited.
func exitText(instance api.InstanceInfo) string {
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
	reason := strings.TrimSuffix(instance.Reason, textNoRestart)
	exitedByItself := instance.ExitCode != nil && *instance.ExitCode >= 0 && *instance.ExitCode != workload.ExitTimedOut
	if reason == "" || exitedByItself {
		return ""
	}
	return ": " + reason
}

// textNoRestart is appended to the reason of a finished local instance.
const textNoRestart = ", will not be restarted"

// workloadNotes warns about limits in spec that are not enforced.
func workloadNotes(spec *workload.Spec) []string {
	if spec == nil || spec.DiskMiB == 0 || spec.Runtime != workload.RuntimeProcess {
		return nil
	}
	return []string{fmt.Sprintf("disk limit of %d MiB not enforced: it is used only for placement", spec.DiskMiB)}
}
