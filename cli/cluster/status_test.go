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
