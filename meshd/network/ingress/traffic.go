package ingress

import (
	"encoding/json"
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/stream"
)

// trafficStreamsMax limits the replies that wait for their readers.
const trafficStreamsMax = 16

// traffic turns the totals in edged's reports into counts by project and interval.
type traffic struct {
	since    time.Time
	totals   map[string]api.RequestCounts   // of the previous report, by route
	projects map[string][]api.RequestCounts // oldest first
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
	for _, route := range routes {
		totals[route.Name()] = totalOf(report.Routes[route.Name()])
		if !isFirst && route.Project != "" {
			sum := added[route.Project]
			sum.Add(increase(t.totals[route.Name()], totals[route.Name()]))
			added[route.Project] = sum
		}
	}

	projects := map[string][]api.RequestCounts{}
	for project, counts := range added {
		counts.Start = now.Truncate(api.TrafficInterval).Unix()
		projects[project] = extend(t.projects[project], counts)
	}

	t.totals, t.projects = totals, projects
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
func extend(intervals []api.RequestCounts, present api.RequestCounts) []api.RequestCounts {
	intervals = slices.DeleteFunc(intervals, func(c api.RequestCounts) bool {
		age := time.Duration(present.Start-c.Start) * time.Second
		return age < 0 || age > api.TrafficRetained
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
