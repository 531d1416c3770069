package podnet

import (
	"net/netip"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
)

func TestAPortOfOneFamilyRefusesTheOther(t *testing.T) {
	testenv.Full(t)
	s := newStage(t)
	hostPorts := map[workload.Families]uint16{workload.IPv4: 8084, workload.IPv6: 8086}
	var ports []workload.Port
	for families, number := range hostPorts {
		ports = append(ports, workload.Port{Host: number, Container: 80, Families: families},
			workload.Port{Host: number, Container: 80, Families: families, Protocol: workload.UDP})
	}

	a := s.prepare("a", ports...)
	for _, own := range both(a) {
		s.serve(a.Namespace, "tcp", at(own, 80))
		s.serve(a.Namespace, "udp", at(own, 80))
	}

	// The lease must keep the families.
	s.n.Close()
	s.open()
	s.must(s.n.Retain([]string{"a"}))

	for _, own := range both(a) {
		open, closed := hostPorts[workload.FamilyOf(own)], hostPorts[workload.BothFamilies^workload.FamilyOf(own)]
		for _, protocol := range []string{"tcp", "udp"} {
			s.want(s.outside, protocol, at(hostOf(own), open), outsideOf(own))
			s.refused(s.outside, protocol, at(hostOf(own), closed))
		}
	}

	s.want("", "tcp", netip.MustParseAddrPort("[::1]:8086"), netip.Addr{})
	s.refused("", "tcp", netip.MustParseAddrPort("[::1]:8084"))
	s.refused("", "tcp", netip.MustParseAddrPort("127.0.0.1:8086"))
}
