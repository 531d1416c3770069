package compose

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"colloid.net/internal/workload"
)

func (s *service) ports() {
	if s.isOutsideCluster() {
		if len(s.Ports) > 0 {
			s.warn("ports", "has no effect with network_mode: %s, as under Docker", s.NetworkMode)
		}
		return
	}

	var ports []workload.Port
	declared := map[string]bool{}
	for _, config := range s.Ports {
		port, err := s.port(config)
		if err != nil {
			s.fail("ports", "%v", err)
			continue
		}
		ports = append(ports, port)
		declared[workload.Port{Container: port.Container, Protocol: port.Protocol}.String()] = true
	}

	// compose-go has taken the ranges apart. Placement knows single ports exactly, so a few stay as they are.
	const fewPorts = 16
	if len(ports)+len(s.Expose) > fewPorts {
		ports = joinRanges(ports)
	}

	for _, port := range ports {
		s.put("ports", "port", port.Words()...)
	}

	for _, port := range s.Expose {
		// All ports are open within a network, so a range needs no statement.
		port = strings.TrimSuffix(port, "/tcp")
		s.putIf(!declared[port] && !strings.Contains(port, "-"), "expose", "port", port)
	}
}

// port translates one entry of ports.
func (s *service) port(config types.ServicePortConfig) (workload.Port, error) {
	port := workload.Port{Container: uint16(config.Target)}
	switch protocol := cmp.Or(config.Protocol, "tcp"); {
	case uint32(port.Container) != config.Target:
		return port, fmt.Errorf("%d is not a port, expected 1 to 65535", config.Target)
	case protocol == "udp":
		port.Protocol = workload.UDP
	case protocol != "tcp":
		return port, fmt.Errorf("the protocol %s is not supported; use tcp or udp", protocol)
	}

	host, err := strconv.ParseUint(cmp.Or(config.Published, "0"), 10, 16)
	switch {
	case err != nil:
		return port, fmt.Errorf("a host port cannot be picked from %s; choose one port", config.Published)
	case s.isInternal():
		s.warn("ports", "nothing is published, as under Docker, because all networks of the service are internal")
		return port, nil
	case host == 0:
		s.warn("ports", "%v gets no random host port; write HOST:%[1]v to reach it from outside the cluster", port)
		return port, nil
	}

	port.Host = uint16(host)
	port.HostMode = config.Mode == "host"
	if !port.HostMode && cmp.Or(config.Mode, "ingress") != "ingress" {
		return port, fmt.Errorf("the mode %s is not supported; use ingress or host", config.Mode)
	}
	if config.HostIP != "" {
		port.Address, err = netip.ParseAddr(config.HostIP)
	}
	port.Bind(port.Address)

	return port, err
}

// joinRanges replaces published ports that follow each other by ranges.
func joinRanges(ports []workload.Port) (joined []workload.Port) {
	for _, port := range ports {
		at := slices.IndexFunc(joined, func(r workload.Port) bool {
			next := workload.Port{
				Host: r.Host + r.Following + 1, Container: r.Container + r.Following + 1, Protocol: r.Protocol, Address: r.Address,
				HostMode: r.HostMode, Families: r.Families,
			}
			return r.Host != 0 && next == port
		})
		if at < 0 {
			joined = append(joined, port)
		} else {
			joined[at].Following++
		}
	}

	return joined
}
