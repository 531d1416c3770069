package deploy

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/logs"
	"colloid.net/cli/output"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// portReportsWait is how long the hosts may need to report that they cannot publish a port.
const portReportsWait = 20 * time.Second

// portVacancyWait covers the 30 s for which a host leaves a port to the program that has just released it.
const portVacancyWait = 45 * time.Second

// portRecheckWait covers a host's next look at a port, in case the operator has just removed the obstacle.
const portRecheckWait = 8 * time.Second

// answers is the last stage of --wait: the workloads are ready, and visitors have to get answers from them.
type answers struct {
	since time.Time // when this stage began
	line  string    // the last one that was printed
}

// checkAnswers returns what the release is still waiting for, once its workloads are ready.
func (w *waiter) checkAnswers(ctx context.Context, status *api.Status) (pending []string, err error) {
	w.answers.since = cmp.Or(w.answers.since, time.Now())
	waited := time.Since(w.answers.since)

	for _, alarm := range status.Alarms {
		at := slices.IndexFunc(w.keys, alarm.Concerns)
		if !isAboutUnpublishedPort(alarm) || at < 0 {
			continue
		}

		name, text := client.NameOf(w.keys[at]), client.WithHostNames(status, alarm.Text)
		if isPublishedNowhere(status, alarm) {
			if alarm.Severity != api.Critical && time.Since(w.start) < portTimeout(status, alarm) {
				w.tell(text + "; waiting in case the port becomes free")
				return []string{"the ports of " + name}, nil
			}

			summary := name + " is ready, but has a port that no host publishes"
			return nil, &exit.Error{Code: exit.NeedsOperator, Lines: []string{summary, text, "  " + alarm.Hint}}
		}
		if alarm.Cell == status.Cell.ID && time.Since(w.start) < portReportsWait {
			w.tell(text + "; checking the other hosts")
			return []string{"the ports of " + name}, nil
		}
	}

	for _, routed := range status.Workloads {
		deadline, isConcerned := w.deadlineOf(ProjectOf(routed.Key, routed.Project))
		for _, route := range routesOf(status, &routed) {
			if !isConcerned || route.Probe == nil || route.Probe.State == api.ProbeOK {
				continue
			}
			if waited >= deadline {
				return nil, w.routeFailure(ctx, &routed, route, deadline)
			}

			if route.Probe.IsFailing() {
				w.tell(fmt.Sprintf("%s does not work yet: %s; trying for up to %v", route.Name(), route.Probe.Failure, deadline))
			} else if waited > api.WatchHeartbeat {
				w.tell("waiting for " + route.Name() + " to answer")
			}
			return []string{route.Name() + " to answer"}, nil
		}
	}

	return w.checkPorts(ctx, status)
}

func (w *waiter) tell(line string) {
	if line != w.answers.line {
		w.answers.line = line
		w.session.App.Talk("%5s  %s", output.Duration(int64(time.Since(w.start).Seconds())), line)
	}
}

func isAboutUnpublishedPort(alarm api.Alarm) bool {
	return alarm.Code == api.AlarmPortUnpublished || alarm.Code == api.AlarmPortPending
}

// portTimeout returns how long to wait for the port of an alarm. Only a port that is already free is worth a long wait.
func portTimeout(status *api.Status, alarm api.Alarm) time.Duration {
	if slices.ContainsFunc(status.Alarms, func(a api.Alarm) bool { return a.Code == api.AlarmPortPending && a.Item == alarm.Item }) {
		return portVacancyWait
	}
	return portRecheckWait
}

// isPublishedNowhere reports whether an alarm about an unpublished port holds on every live host.
func isPublishedNowhere(status *api.Status, alarm api.Alarm) bool {
	mayPublish := func(cell api.CellInfo) bool {
		isRefusal := func(a api.Alarm) bool { return isAboutUnpublishedPort(a) && a.Item == alarm.Item && a.Cell == cell.ID }
		runsContainers := cell.State == api.MemberAlive && slices.Contains(cell.Runtimes, workload.RuntimeOCI.String())
		return runsContainers && !slices.ContainsFunc(status.Alarms, isRefusal)
	}
	return alarm.Severity == api.Critical || !slices.ContainsFunc(status.Cells, mayPublish)
}

// deadlineOf returns the longest update deadline that the release sets in a project, or else the default. isConcerned is
// false if the release has no workload there.
func (w *waiter) deadlineOf(project string) (deadline time.Duration, isConcerned bool) {
	for key, spec := range w.release {
		if spec.ProjectName(key) == project {
			deadline = max(deadline, spec.UpdateDeadline())
			isConcerned = true
		}
	}
	return cmp.Or(deadline, workload.UpdateDeadlineDefault), isConcerned
}

// routeFailure prints the last log lines of a workload whose route does not answer, and returns the command's error.
func (w *waiter) routeFailure(ctx context.Context, routed *api.WorkloadStatus, route api.Route, deadline time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, lastLogTimeout)
	defer cancel()
	logs.ShowLastLines(ctx, w.session.App, routed.Key, routed.Digest, lastLogLines)

	failure := cmp.Or(route.Probe.Failure, "no edge has received a response")
	return &exit.Error{Code: exit.NeedsOperator, Lines: []string{
		fmt.Sprintf("%s still does not work %v after the rollout: %s", route.Name(), deadline, failure),
		"  For details, see `" + cmdline.Format("colloid logs %s", ProjectOf(routed.Key, routed.Project)) + "`.",
		"  If that page is meant to fail, add probe=/PATH or probe=none to the ingress line.",
	}}
}
