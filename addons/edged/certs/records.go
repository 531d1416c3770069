package certs

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"colloid.net/ipc/api"
)

// missedError is the message of a CA whose request for a challenge has reached no server, or one without the answer.
type missedError string

func (e missedError) Error() string { return string(e) }

// StrayRecordError is a failed validation of a host with an AAAA record that belongs to no known edge. A CA prefers IPv6, so such a
// record prevents the certificate although the A record is right.
type StrayRecordError struct {
	Address netip.Addr
	Cause   error
}

func (e StrayRecordError) Error() string {
	return fmt.Sprintf("the name has the AAAA record %v, which is no known address of an edge: %v", e.Address, e.Cause)
}

// blameRecord returns the failure of an order as a StrayRecordError, if an AAAA record can explain it. It judges no A record, because a
// host behind a NAT does not have its public IPv4 address.
func (m *Manager) blameRecord(ctx context.Context, host string, failure error) error {
	if !errors.As(failure, new(missedError)) {
		return failure
	}

	addresses, _ := net.DefaultResolver.LookupNetIP(ctx, "ip6", host+".") // without an answer, the CA's message stands alone
	slices.SortFunc(addresses, netip.Addr.Compare)
	for _, address := range addresses {
		if !m.isEdgeAddress(address) {
			return StrayRecordError{address, failure}
		}
	}
	return failure
}

// isEdgeAddress reports whether an address is this host's, or one that an edge publishes.
func (m *Manager) isEdgeAddress(address netip.Addr) bool {
	// The unit may not list the interfaces, but only a local address can be bound.
	if socket, err := net.ListenUDP("udp6", &net.UDPAddr{IP: address.AsSlice()}); err == nil {
		socket.Close()
		return true
	}

	m.mutex.RLock()
	defer m.mutex.RUnlock()
	return slices.ContainsFunc(m.config.Edges, func(e api.Edge) bool { return slices.Contains(e.Addresses, address.String()) })
}
