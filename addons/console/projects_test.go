package console

import (
	"reflect"
	"testing"
	"time"

	"colloid.net/ipc/api"
)

func TestTrafficSumsTheEdgesAndNamesThoseThatLackCounts(t *testing.T) {
	edge := func(cell string, since int64, intervals ...api.RequestCounts) edgeTraffic {
		return edgeTraffic{cell, api.Traffic{Since: time.Unix(since, 0), Intervals: intervals}}
	}

	got := sumTraffic([]edgeTraffic{
		edge("a", 101, api.RequestCounts{Start: 100, Requests: 3, Seconds: 1}),
		edge("b", 102, api.RequestCounts{Start: 100, Requests: 1, Errors: 1, Seconds: 1}),
		edge("rebooted", 121, api.RequestCounts{Start: 120, Requests: 9}),
		{cell: "dead"},
	}, time.Unix(125, 0))

	want := trafficView{
		Points:     []trafficPoint{{Time: 110_000, Requests: 24, Errors: 6, Latency: new(500.0)}, {Time: 120_000}},
		Incomplete: []string{"rebooted", "dead"},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
