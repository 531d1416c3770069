package cluster

import (
	"strings"
	"testing"
	"time"

	"colloid.net/ipc/api"
)

func TestStatusDoesNotCountDepartedCells(t *testing.T) {
	var text strings.Builder
	err := printCluster(&text, nil, &api.Status{Cells: []api.CellInfo{{State: "alive"}, {State: "dead"}, {State: "gone"}}}, false)
	if err != nil || !strings.Contains(text.String(), "1 of 2 alive") {
		t.Errorf("got %v:\n%s", err, &text)
	}
}

func TestEveryFullDiskHasAHost(t *testing.T) {
	status := &api.Status{Cell: api.CellSelf{ID: "a1"}, Alarms: []api.Alarm{
		{Cell: "a1", Text: "the disk is full"},
		{Cell: "b2", Text: "b2 reports: the disk is full"},
	}}

	nameReporter(status)
	for _, alarm := range status.Alarms {
		if alarm.Text != alarm.Cell+" reports: the disk is full" {
			t.Error(alarm.Text)
		}
	}
}

func TestOutagesAreNewestFirstAndAdmitWhatWasMissed(t *testing.T) {
	at := func(second int) time.Time { return time.Date(2026, 3, 14, 9, 0, second, 0, time.Local) }
	status := &api.Status{Cell: api.CellSelf{ID: "00000000000000a1"}, Cells: []api.CellInfo{{ID: "00000000000000a1", Hostname: "one"}}}
	events := []api.Event{
		{Outage: &api.Outage{Project: "shop", Route: "shop.test", Start: at(0), End: at(12), Cause: "no instance"}},
		{Outage: &api.Outage{Project: "shop", Route: "shop.test/api", Start: at(1), End: at(14), Cause: "status 502"}},
		{Outage: &api.Outage{Project: "shop", Route: "old.test", Start: at(2), Cause: "status 503"}},
		{Outage: &api.Outage{Project: "blog", Route: "blog.test", Start: at(1)}},
		{Unwatched: &api.Period{From: at(20), To: at(50)}},
		{Outage: &api.Outage{Project: "shop", Route: "shop.test", Start: at(55), Cause: "status 500"}},
	}

	const want = `
OUTAGES  3 in the last 30 days, as seen by one
START            DURATION  ROUTE         CAUSE
Mar 14 09:00:55  ongoing   shop.test     status 500
Mar 14 09:00:02  ongoing   old.test      status 503
Mar 14 09:00:00  14s       shop.test +1  no instance
  one may have missed outages: it was not watching for 30s in all, most recently until Mar 14 09:00:50
`
	var got strings.Builder
	if err := printOutages(&got, status, "shop", events); err != nil || got.String() != want {
		t.Errorf("got %v%s", err, &got)
	}
}
