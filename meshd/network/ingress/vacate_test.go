package ingress

import (
	"slices"
	"testing"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

func TestEdgeVacatesOnlyThePortsOfAStoppedDirectProxy(t *testing.T) {
	for name, test := range map[string]struct {
		replicas uint16
		isDirect bool
		want     []uint16
	}{
		"stopped and direct":     {isDirect: true, want: []uint16{80}},
		"running":                {replicas: 1, isDirect: true},
		"stopped behind an edge": {},
	} {
		c := newCell(t)
		web := c.specs["spread.web"]
		web.Ingress, web.Ports = nil, []workload.Port{{Host: 80, Container: 8080}}
		web.Replicas, web.Direct = test.replicas, test.isDirect

		if got := c.sync(api.EdgeReport{Edge: listening}).Vacate; !slices.Equal(got, test.want) {
			t.Errorf("%s: the edge is to vacate %v", name, got)
		}
	}
}
