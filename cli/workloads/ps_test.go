package workloads

import (
	"testing"

	"colloid.net/ipc/api"
)

func TestPortsAreShownOnTheirOwnAddresses(t *testing.T) {
	i := api.InstanceInfo{Address: "192.0.2.1", Ports: []uint16{80, 0, 5432, 443, 53}, BoundTo: []string{"", "", "127.0.0.1", "", "::1"}}
	if got, want := publishedPorts(i), "192.0.2.1:80,443 127.0.0.1:5432 [::1]:53"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
