package ingress

import (
	"slices"
	"testing"
	"time"

	"colloid.net/ipc/api"
)

func TestTrafficIsCountedByProjectAndInterval(t *testing.T) {
	var counted traffic
	routes := []api.Route{{Host: "a", Project: "shop"}, {Host: "b", Project: "shop"}, {Host: "c", Project: "blog"}}
	report := func(second int64, ok, failed uint64) {
		each := api.RouteReport{Responses: [5]uint64{1: ok, 4: failed}, ResponseSeconds: float64(ok)}
		counted.record(time.Unix(second, 0), routes, &api.EdgeReport{Routes: map[string]api.RouteReport{"a": each, "b": each, "c": each}})
	}
	expect := func(when string, want ...api.RequestCounts) {
		if got := counted.projects["shop"]; !slices.Equal(got, want) {
			t.Errorf("%s: got %v, want %v", when, got, want)
		}
	}

	report(100, 1000, 50)
	expect("after a restart of meshd")

	report(101, 1002, 50)
	report(109, 1003, 51)
	report(110, 1003, 51)
	first := api.RequestCounts{Start: 100, Requests: 8, Errors: 2, Seconds: 6}
	expect("after an idle interval", first)

	report(125, 5, 0)
	second := api.RequestCounts{Start: 120, Requests: 10, Seconds: 10}
	expect("after a restart of edged", first, second)

	report(3710, 5, 0)
	expect("an hour later", second)

	report(50, 5, 0)
	expect("after the clock was set back")
}

func TestAWarningSaysThatNearlyAllVisitsFail(t *testing.T) {
	for name, test := range map[string]struct {
		intervals  int
		ok, failed uint64 // in each
		age        time.Duration
		want       bool
	}{
		"nearly all":     {intervals: 6, ok: 1, failed: 20, want: true},
		"half":           {intervals: 6, ok: 10, failed: 10},
		"few visits":     {intervals: 3, failed: 1},
		"a short outage": {intervals: 1, failed: 100},
		"long ago":       {intervals: 6, failed: 20, age: 2 * time.Minute},
	} {
		c := newCell(t)
		c.probe("")

		var report api.RouteReport
		for i := test.intervals; i > 0; i-- {
			report.Responses[1] += test.ok
			report.Responses[4] += test.failed
			at := c.ingress.host.Wall().Add(-test.age - time.Duration(i)*api.TrafficInterval)
			c.ingress.traffic.record(at, []api.Route{{Host: "example.com"}}, &api.EdgeReport{Routes: map[string]api.RouteReport{"example.com": report}})
		}

		if got := c.status().HasAlarm(api.AlarmRouteErrors); got != test.want {
			t.Errorf("%s: got %t, want %t", name, got, test.want)
		}
		c.expectProbe(api.ProbeOK, true)
	}
}
