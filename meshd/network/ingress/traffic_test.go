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
