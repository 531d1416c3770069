package oci

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"colloid.net/internal/workload"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/podnet"
)

func TestHostNameHasOneAddress(t *testing.T) {
	ipv4, ipv6 := netip.MustParseAddr("10.64.0.2"), netip.MustParseAddr("fd00::2")
	for want, lease := range map[string]podnet.Lease{
		"10.64.0.2": {IPv4: ipv4, IPv6: ipv6},
		"fd00::2":   {IPv6: ipv6},
		"127.0.1.1": {},
	} {
		hosts := string(sandboxFiles(&backend.Job{Spec: new(workload.Spec)}, "web", lease)[0].Content)
		if strings.Count(hosts, " web\n") != 1 || !strings.Contains(hosts, want+" web\n") {
			t.Errorf("want only %s, got\n%s", want, hosts)
		}
	}
}

func TestVariablesOfTheImageCanBeUnset(t *testing.T) {
	j := &backend.Job{Spec: &workload.Spec{Container: workload.Container{UnsetVariables: []string{"MODE"}}}}
	j.Image.Environment = []string{"MODE=debug", "MODEL=small"}

	if got := imageVariables(j); !slices.Equal(got, []string{"MODEL=small"}) {
		t.Errorf("got %q", got)
	}
}
