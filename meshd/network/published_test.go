package network

import (
	"net/netip"
	"testing"

	"colloid.net/internal/workload"
)

func TestUpdateExposesNoOldRevision(t *testing.T) {
	loopback := netip.MustParseAddr("127.0.0.1")
	public := workload.Port{Host: 8080, Container: 80}
	for name, c := range map[string]struct {
		old, next workload.Port
		target    uint16
	}{
		"another host port":      {workload.Port{Host: 9090, Container: 80}, public, 80},
		"another container port": {workload.Port{Host: 8080, Container: 81}, public, 81},
		"mode=host":              {workload.Port{Host: 8080, Container: 80, HostMode: true}, public, 80},
		"narrowed":               {public, workload.Port{Host: 8080, Container: 80, Address: loopback}, 80},
		"newly published":        {workload.Port{Container: 80}, public, 0},
		"widened":                {workload.Port{Host: 8080, Container: 80, Address: loopback}, public, 0},
	} {
		running, desired := &workload.Spec{Ports: []workload.Port{c.old}}, &workload.Spec{Ports: []workload.Port{c.next}}
		if got := publishedTarget(running, desired, c.next); got != c.target {
			t.Errorf("%s: got the target %d, want %d", name, got, c.target)
		}
	}
}
