package deploy

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/logs"
	"colloid.net/cli/output"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// describeState returns the line that --wait prints about a workload.
func describeState(status *api.Status, w *api.WorkloadStatus) string {
	name := client.NameOf(w.Key)
	if isJob(w) && w.State == api.WorkloadOK && w.Replicas > 0 {
		return name + ": running" // only its exit will show whether it is ok
	}

	line := name + ": " + string(w.State)
	if ready := client.Readiness(w); ready != "-" {
		line += ", ready " + ready
	}

	isOnItsWay := w.State == api.WorkloadStarting || w.State == api.WorkloadUpdating
	if isOnItsWay && client.FetchOf(w).Bytes > 0 {
		return line + reason("fetching the image") // transfers.follow shows the numbers
	}
	return line + reason(client.WithHostNames(status, w.Reason))
}

func isJob(w *api.WorkloadStatus) bool {
	kind, _, _ := workload.SplitKey(w.Key)
	return kind == workload.KindJob
}

// timeLeft says how long the first of a workload's new instances may go on failing its health check, or returns "".
func timeLeft(w *api.WorkloadStatus) string {
	var left []time.Duration
	for _, i := range w.Instances {
		if i.Digest == w.Digest && time.Until(i.Deadline) > 0 {
			left = append(left, time.Until(i.Deadline))
		}
	}

	if len(left) == 0 {
		return ""
	}
	return fmt.Sprintf("; it has %v left to become ready", slices.Min(left).Round(time.Second))
}

// report prints the line about a workload if that has changed. A countdown is printed once for each line.
func (w *waiter) report(p *progress, line, countdown string) {
	if line == p.line && (countdown == "" || p.hasCountdown) {
		return
	}

	p.line = line
	p.hasCountdown = countdown != ""
	w.session.App.Talk("%5s  %s%s", output.Duration(int64(time.Since(w.start).Seconds())), line, countdown)
}

// retries follows a job whose restart policy starts it again after each failure.
type retries struct {
	restarts    int
	first, last time.Time // when a failure was first and last seen
	cause       string
	isLogShown  bool
}

// follow reports whether a job has failed and is still being tried.
func (r *retries) follow(w *api.WorkloadStatus) bool {
	tried := []api.WorkloadState{api.WorkloadOK, api.WorkloadStarting, api.WorkloadRetrying, api.WorkloadCrashLoop}
	if !isJob(w) || !slices.Contains(tried, w.State) || isComplete(w) {
		return false
	}

	restarts := 0
	for _, i := range w.Instances {
		if i.Digest != w.Digest || i.State == api.InstanceUnreachable {
			continue
		}

		restarts += i.Restarts
		if i.State == api.InstanceBackoff {
			r.cause = cmp.Or(i.Reason, r.cause)
			r.last = time.Now()
		}
	}
	if restarts > r.restarts {
		r.last = time.Now()
	}

	r.restarts = restarts
	r.first = cmp.Or(r.first, r.last)
	return !r.first.IsZero()
}

// reportRetries shows the first failure of a job with its log, and returns an error once the job has kept failing. A job
// often fails until its database is up, and the run that follows may take any time.
func (w *waiter) reportRetries(ctx context.Context, now *api.WorkloadStatus, p *progress) error {
	r, name := &p.retries, client.NameOf(now.Key)
	if r.last.Sub(r.first) >= Tolerance[api.WorkloadCrashLoop] {
		return w.failure(ctx, now, name+": keeps failing"+reason(r.cause))
	}

	w.report(p, name+": failed, and is being tried again"+reason(r.cause), "")
	if !r.isLogShown {
		r.isLogShown = true
		w.showLog(ctx, now)
	}
	return nil
}

// showLog prints the last log lines of the revision that was applied.
func (w *waiter) showLog(ctx context.Context, now *api.WorkloadStatus) {
	ctx, cancel := context.WithTimeout(ctx, lastLogTimeout)
	defer cancel()

	w.transfers.Clear()
	logs.ShowLastLines(ctx, w.session.App, now.Key, cmp.Or(now.Desired, now.Digest), lastLogLines)
}
