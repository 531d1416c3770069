package podnet

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"time"

	"golang.org/x/net/dns/dnsmessage"

	"colloid.net/ipc/clusternet"
	"colloid.net/runnerd/policy"
)

// probeInterval is how long one query of Probe waits for its answer.
const probeInterval = 500 * time.Millisecond

// ErrOutsideSubnet means that the containers of this host cannot use the cluster network.
var ErrOutsideSubnet = errors.New("containers would be outside this host's subnet of the cluster network")

// Probe resolves a name of the cluster from a scratch network namespace, which it sets up like a container's. It keeps trying
// until ctx ends, because bpfd and meshd may have just started, and then returns the last failure.
func (n *Network) Probe(ctx context.Context, settings policy.Network) (failure error) {
	name := fmt.Sprintf("probe-%016x", rand.Uint64())
	defer func() { _ = n.Release(name) }() // Check repeats it

	for {
		next := time.After(probeInterval)
		failure = n.probeOnce(context.WithoutCancel(ctx), name, settings)
		if failure == nil {
			return nil
		}

		select {
		case <-ctx.Done():
			return failure
		case <-next:
		}
	}
}

func (n *Network) probeOnce(ctx context.Context, name string, settings policy.Network) error {
	lease, err := n.Prepare(ctx, name, Request{Settings: settings, Internal: true})
	if err != nil {
		return err
	}
	if ranges, _ := n.Resolver(); len(ranges) == 0 {
		if _, err := n.Check(); err != nil { // it binds the sockets, or says why it cannot
			return err
		}
	}

	var gateway netip.Addr
	err = inNamespace(lease.Namespace, func() (err error) {
		gateway, err = lookUp(lease.Gateway, clusternet.EdgeName)
		return err
	})
	if err != nil {
		return fmt.Errorf("the containers' name server does not answer: %w", err)
	}

	// A host without the cluster network has no address for the name.
	if gateway.IsValid() && gateway != lease.Gateway {
		return ErrOutsideSubnet
	}
	return nil
}

// lookUp asks a server for the IPv4 address of a name, which is invalid if the name has none. Unlike net.Resolver, it opens
// its socket on the calling thread, and so in that thread's namespace.
func lookUp(server netip.Addr, name string) (address netip.Addr, err error) {
	question := dnsmessage.Question{Name: dnsmessage.MustNewName(name + "."), Type: dnsmessage.TypeA, Class: dnsmessage.ClassINET}
	message := dnsmessage.Message{Questions: []dnsmessage.Question{question}}
	query, err := message.Pack()
	if err != nil {
		return address, err
	}

	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(server, dnsPort)))
	if err != nil {
		return address, err
	}
	defer conn.Close()

	_ = conn.SetDeadline(time.Now().Add(probeInterval))
	if _, err := conn.Write(query); err != nil {
		return address, err
	}

	response := make([]byte, 512)
	size, err := conn.Read(response)
	if err != nil {
		return address, err
	}
	if err := message.Unpack(response[:size]); err != nil {
		return address, err
	}
	if message.RCode != dnsmessage.RCodeSuccess {
		return address, fmt.Errorf("its response for %s is %v", name, message.RCode)
	}

	for _, answer := range message.Answers {
		if record, ok := answer.Body.(*dnsmessage.AResource); ok {
			address = netip.AddrFrom4(record.A)
		}
	}
	return address, nil
}
