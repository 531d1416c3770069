package cluster

import (
	"strings"
	"testing"

	"colloid.net/ipc/api"
)

func TestStatusDoesNotCountDepartedCells(t *testing.T) {
	var text strings.Builder
	err := printCluster(&text, &api.Status{Cells: []api.CellInfo{{State: "alive"}, {State: "dead"}, {State: "gone"}}})
	if err != nil || !strings.Contains(text.String(), "1 of 2 alive") {
		t.Errorf("got %v:\n%s", err, &text)
	}
}

func TestEveryFullDiskHasAHost(t *testing.T) {
	status := &api.Status{Cell: api.CellSelf{ID: "a1"}, Alarms: []api.Alarm{
		{Cell: "a1", Text: "the disk is full"},
		{Cell: "b2", Text: "cell b2 reports: the disk is full"},
	}}

	nameReporter(status)
	for _, alarm := range status.Alarms {
		if alarm.Text != "cell "+alarm.Cell+" reports: the disk is full" {
			t.Error(alarm.Text)
		}
	}
}
