// Package summary derives the status of a workload: its state, the reason for it, and its alarms. It sees only what the
// workload controller has observed.
package summary

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/job"
)

// Facts holds what explains the state of a workload, apart from its instances. An empty reason does not apply.
type Facts struct {
	Conflicted bool                   // it has concurrent specs
	Failure    *schema.RolloutFailure // of the present update, or nil
	Held       bool                   // that failure has rolled it back
	Probation  time.Duration          // min_ready while a replica is on probation, and otherwise 0
	Finished   int                    // replicas that have run to completion
	NextRun    int64                  // of a scheduled job, in Unix seconds

	Halt Halt

	Invalid     string // why the spec cannot be used
	CrashLoop   string // how it keeps failing, although other cells have been tried
	Retrying    string // how an earlier attempt of an unfinished job has failed
	Recovering  string // why a ready instance of a service may not stay
	Waiting     string // why a replica is deliberately not started
	Unsatisfied string // why a replica has no suitable cell
	Preparing   string // why an image is not there yet
	Environment string // why secrets and files are not there yet
}

// Halt is a host's decision to leave a service stopped. The zero value means that there is none.
type Halt struct {
	Cause        HaltCause
	Cell, Reason string
}

// HaltCause is the kind of a Halt.
type HaltCause uint8

// Causes of a halt.
const (
	GaveUp     HaltCause = iota + 1 // it has used up its restarts
	FilledDisk                      // with files outside its volumes
)

// Summarize sets Serving, Ready, State and Reason from the other fields of w.
func (f *Facts) Summarize(w *api.WorkloadStatus) {
	servesOld := false
	for _, instance := range w.Instances {
		if instance.State != api.InstanceReady {
			continue
		}

		w.Serving++
		if instance.Digest != w.Digest {
			servesOld = true
		} else if instance.Placed {
			w.Ready++
		}
	}

	// Causes that need an operator come before their symptoms.
	w.State, w.Reason = f.fault(w)
	if w.State == "" {
		w.State, w.Reason = f.progress(w, servesOld)
	}

	// A job is ready whenever it runs, but only its exit will show whether it has recovered.
	if w.State == api.WorkloadOK && w.Ready > 0 && f.Retrying != "" {
		w.State, w.Reason = api.WorkloadRetrying, f.Retrying
	}
	if w.State == api.WorkloadUpdating || w.State == api.WorkloadStarting {
		w.Reason = cmp.Or(f.Preparing, w.Reason)
	}
	if w.State != api.WorkloadOK {
		w.Reason = cmp.Or(w.Reason, f.Environment)
	}
}

// fault returns the state of a workload with which something is wrong, or "".
func (f *Facts) fault(w *api.WorkloadStatus) (state api.WorkloadState, reason string) {
	ended, how, _ := endedState(w)
	switch {
	case f.Conflicted:
		return api.WorkloadConflict, "frozen until `" + cmdline.Format("colloid resolve %s", w.Key) + "`"
	case f.Invalid != "":
		return api.WorkloadInvalid, f.Invalid
	case w.Restoring: // whatever has failed is about to be replaced
	case f.Halt.Cause != 0:
		return api.WorkloadFailed, "on " + f.Halt.Cell + ": " + f.Halt.Reason
	case ended == api.WorkloadFailed:
		return ended, how + f.afterFailure()
	case slices.ContainsFunc(w.Instances, isPaused):
		return api.WorkloadPaused, "its volume is unavailable: see `colloid volumes`"
	case f.Held:
		return api.WorkloadHeld, fmt.Sprintf("the last good version %s runs instead of %s, which failed on %s: %s",
			w.Digest, w.Desired, f.Failure.Cell, f.Failure.Reason)
	case f.Failure != nil && isOnlyLate(w):
		return api.WorkloadStalled, fmt.Sprintf("it is late on %s, but keeps running and may still become ready: %s",
			f.Failure.Cell, f.Failure.Reason)
	case f.Failure != nil && isRestarted(w):
		return api.WorkloadStalled, fmt.Sprintf("the new version keeps failing on %s: %s", f.Failure.Cell, f.Failure.Reason)
	case f.Failure != nil:
		return api.WorkloadStalled, fmt.Sprintf("the update failed on %s and was stopped: %s", f.Failure.Cell, f.Failure.Reason)
	case w.Ready < w.Replicas && unsupervisedReason(w.Instances) != "":
		return api.WorkloadUnsupervised, unsupervisedReason(w.Instances)
	case f.CrashLoop != "":
		return api.WorkloadCrashLoop, f.CrashLoop
	}

	return "", ""
}

// isOnlyLate reports whether a workload is still on its first start, and has no other revision that could serve instead.
func isOnlyLate(w *api.WorkloadStatus) bool {
	isStarting := false
	for _, instance := range w.Instances {
		if instance.Digest != w.Digest || instance.Restarts > 0 {
			return false
		}
		if instance.State == api.InstanceStarting {
			isStarting = true
		}
	}
	return isStarting
}

// isRestarted reports whether a failing revision has taken over a replica's volumes. It is not stopped, because it may only
// be waiting for another service, and nothing could take its place.
func isRestarted(w *api.WorkloadStatus) bool {
	return w.VolumeGroup != "" && slices.ContainsFunc(w.Instances, func(i api.InstanceInfo) bool {
		hasFailed := i.Restarts > 0 || i.State == api.InstanceBackoff
		return i.Digest == w.Digest && i.ExitCode == nil && hasFailed
	})
}

// progress returns how far any other workload has come. servesOld is set if an earlier revision still serves.
func (f *Facts) progress(w *api.WorkloadStatus, servesOld bool) (state api.WorkloadState, reason string) {
	ended, _, hasEnded := endedState(w)
	isReady := w.Ready >= w.Replicas
	hold := "its project is being restored"
	if w.FromDocker {
		hold = "its project is being moved from Docker"
	}

	switch {
	case w.Restoring && f.Unsatisfied+f.Waiting != "":
		return api.WorkloadWaiting, hold + ": " + cmp.Or(f.Unsatisfied, f.Waiting)
	case w.Restoring:
		return api.WorkloadWaiting, hold
	case !isReady && f.Waiting != "":
		return api.WorkloadWaiting, f.Waiting
	case f.NextRun != 0 && !w.Stopped && f.Finished >= w.Replicas:
		return api.WorkloadScheduled, "next run at " + job.FormatTime(f.NextRun)
	case f.Unsatisfied != "":
		return api.WorkloadUnsatisfied, f.Unsatisfied
	case isReady && f.Probation > 0:
		return api.WorkloadUpdating, fmt.Sprintf("on probation until it has been ready for %s", f.Probation)
	case isReady && f.Recovering != "":
		return api.WorkloadStarting, f.Recovering
	case isReady:
		return api.WorkloadOK, ""
	case hasEnded:
		return ended, ""
	case servesOld:
		return api.WorkloadUpdating, notReadyReason(w.Instances)
	}

	return api.WorkloadStarting, cmp.Or(endedReason(w.Instances), notReadyReason(w.Instances))
}

// Runs lists the runs of a scheduled job, newest first. schedule may be nil.
func Runs(schedule *job.Schedule) (list []api.JobRun) {
	if schedule == nil {
		return nil
	}

	for i, run := range schedule.History() {
		result := ExitText(api.InstanceInfo{ExitCode: &run.ExitCode})
		if i == 0 && schedule.IsActive() {
			result = "active"
		}
		list = append(list, api.JobRun{Started: job.FormatTime(int64(run.Minute) * 60), Result: result})
	}

	return list
}
