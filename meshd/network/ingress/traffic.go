package ingress

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/stream"
)

// trafficStreamsMax limits the replies that wait for their readers.
const trafficStreamsMax = 16

// A route gets an alarm if at least errorsPercent of its requests within errorsWindow have failed. Those must be at least
// errorsMin, and must not all fall in one api.TrafficInterval, as they would in a short outage.
const (
	errorsWindow  = time.Minute
	errorsPercent = 90
	errorsMin     = 5
)

// traffic turns the totals in edged's reports into counts by project and interval.
type traffic struct {
	since    time.Time
	totals   map[string]api.RequestCounts   // of the previous report, by route
	projects map[string][]api.RequestCounts // oldest first
	recent   map[string][]api.RequestCounts // the same by route, for errorsWindow
}

// record counts the requests since the previous report. It forgets the projects that no longer have a route.
func (t *traffic) record(now time.Time, routes []api.Route, report *api.EdgeReport) {
	// edged outlives meshd, so the requests in the first report can be of any age.
	isFirst := t.since.IsZero()
	if isFirst {
		t.since = now
	}

	totals := map[string]api.RequestCounts{}
	added := map[string]api.RequestCounts{}
	recent := map[string][]api.RequestCounts{}
	start := now.Truncate(api.TrafficInterval).Unix()
	for _, route := range routes {
		name := route.Name()
		totals[name] = totalOf(report.Routes[name])
		if isFirst {
			continue
		}

		counts := increase(t.totals[name], totals[name])
		counts.Start = start
		if route.Rules[workload.RuleMaintenance] == "" { // that page has the status 503
			recent[name] = extend(t.recent[name], counts, errorsWindow)
		}
		if route.Project != "" {
			sum := added[route.Project]
			sum.Add(counts)
			added[route.Project] = sum
		}
	}

	projects := map[string][]api.RequestCounts{}
	for project, counts := range added {
		counts.Start = start
		projects[project] = extend(t.projects[project], counts, api.TrafficRetained)
	}

	t.totals, t.projects, t.recent = totals, projects, recent
}

// lastMinute sums up a route's requests within errorsWindow, and reports whether nearly all of them have failed.
func (t *traffic) lastMinute(now time.Time, route string) (sum api.RequestCounts, isFailing bool) {
	intervalsWithErrors := 0
	for _, counts := range t.recent[route] {
		if now.Sub(time.Unix(counts.Start, 0)) > errorsWindow+api.TrafficInterval {
			continue // edged has stopped reporting
		}

		sum.Add(counts)
		if counts.Errors > 0 {
			intervalsWithErrors++
		}
	}

	return sum, intervalsWithErrors > 1 && sum.Errors >= errorsMin && sum.Errors*100 >= sum.Requests*errorsPercent
}

// checkErrors warns if nearly all visits of a route fail at this cell's edge. A probe misses that if its own page works.
// Visitors can provoke the warning, so it judges no release.
func (c *Controller) checkErrors(route api.Route, raise func(api.Alarm)) {
	sum, isFailing := c.traffic.lastMinute(c.host.Wall(), route.Name())
	if !isFailing || c.isStopped(route.Workload) {
		return
	}

	text := fmt.Sprintf("%s: %d of %d requests in the last minute got a server error", route.Name(), sum.Errors, sum.Requests)
	hint := "Look for the application's error with `" + cmdline.Format("colloid logs %s", cmp.Or(route.Project, route.Workload)) +
		"`. To have releases checked, name a typical page with probe= in the ingress line."
	raise(api.AlarmRouteErrors.Warning(text, hint).ForItem(route.Name()).ForWorkload(c.keyOf(route)))
}

func totalOf(report api.RouteReport) api.RequestCounts {
	total := api.RequestCounts{Errors: report.Responses[4], Seconds: report.ResponseSeconds}
	for _, n := range report.Responses {
		total.Requests += n
	}
	return total
}

func increase(before, after api.RequestCounts) api.RequestCounts {
	hasRestarted := after.Requests < before.Requests || after.Errors < before.Errors || after.Seconds < before.Seconds
	if hasRestarted {
		return after
	}

	return api.RequestCounts{
		Requests: after.Requests - before.Requests,
		Errors:   after.Errors - before.Errors,
		Seconds:  after.Seconds - before.Seconds,
	}
}

// extend adds the counts of the present interval. It drops the intervals that have expired, or that lie ahead because the
// clock was set back.
func extend(intervals []api.RequestCounts, present api.RequestCounts, retained time.Duration) []api.RequestCounts {
	intervals = slices.DeleteFunc(intervals, func(c api.RequestCounts) bool {
		age := time.Duration(present.Start-c.Start) * time.Second
		return age < 0 || age > retained
	})

	if last := len(intervals) - 1; last >= 0 && intervals[last].Start == present.Start {
		intervals[last].Add(present)
		return intervals
	}
	if present.Requests == 0 {
		return intervals
	}

	return append(intervals, present)
}

// ServeTraffic answers a stream of kind wire.StreamTraffic with an api.Traffic. It changes nothing, so a replay is harmless.
func (c *Controller) ServeTraffic(s *stream.Stream) {
	if c.trafficStreams >= trafficStreamsMax {
		s.Reject(stream.ReasonBusy)
		return
	}

	document, err := json.Marshal(api.Traffic{Since: c.traffic.since, Intervals: c.traffic.projects[s.Name()]})
	if err != nil { // edged has reported times whose sum is infinite
		s.Reject(stream.ReasonRefused)
		return
	}

	c.trafficStreams++
	reply := &trafficReply{controller: c, rest: document}
	s.Accept(reply)
	reply.Writable(s)
}

// trafficReply is a stream.Endpoint that sends one document.
type trafficReply struct {
	controller *Controller
	rest       []byte
}

func (r *trafficReply) Accepted(*stream.Stream) {}

func (r *trafficReply) Readable(*stream.Stream) {}

func (r *trafficReply) Writable(s *stream.Stream) {
	n, _ := s.Write(r.rest) // Closed follows an error
	r.rest = r.rest[n:]
	if len(r.rest) == 0 {
		s.CloseWrite()
	}
}

func (r *trafficReply) Closed(*stream.Stream, stream.Reason) { r.controller.trafficStreams-- }
