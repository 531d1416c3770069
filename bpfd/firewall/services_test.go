package firewall

import (
	"fmt"
	"testing"

	"colloid.net/internal/hostnet/dnat"
	"colloid.net/ipc/bpfpb"
)

// A backend at one of the host's own addresses would open the host's services, such as sshd, through a published port.
func TestPublishedPortsLeadOnlyToAdmittedContainers(t *testing.T) {
	const own, other = 0x0a400100, 0x0a400200
	f := family{rules: &rules{Network: &bpfpb.Network{Subnet: own}}}
	s := &bpfpb.Service{Published: []*bpfpb.PublishedPort{{Port: 8080, Target: 22, Excluded: []uint32{own + 7}}}}
	table := dnat.Table{}
	f.addPublished(table, s, []uint32{own, own + 1, own + 255, own + 7, other + 1, other + 2})
	if got := fmt.Sprint(table[dnat.Frontend{Port: 8080}]); got != "[10.64.2.2:22]" {
		t.Errorf("the backends are %s", got)
	}
}
