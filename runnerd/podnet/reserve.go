package podnet

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/vishvananda/netlink"

	"colloid.net/runnerd/policy"
)

// reservationTime limits how long a network waits for its container.
const reservationTime = 10 * time.Minute

// Reserve builds the network of a container that is about to start, so that Prepare has little left to do. It also keeps
// the bridge and the rules in place when the container's predecessor exits. The published ports stay with that one.
func (n *Network) Reserve(ctx context.Context, name string, request Request) error {
	n.mutex.Lock()
	defer n.mutex.Unlock()

	if _, exists := n.pool.leases[name]; exists || ctx.Err() != nil || !n.mayReserve(request.Settings) {
		return nil
	}
	if err := n.choose(request); err != nil {
		return err
	}

	l, err := n.pool.take(name, lease{internal: request.Internal, sealed: request.Sealed})
	if err != nil {
		return errors.Join(err, n.downIfIdle())
	}
	if err := n.realize(name, l); err != nil {
		return errors.Join(err, n.release(name))
	}

	n.reserved[name] = time.Now().Add(reservationTime)
	return nil
}

// mayReserve reports whether a reservation would neither take a scarce address, nor keep changed settings from applying.
func (n *Network) mayReserve(settings policy.Network) bool {
	p := n.pool
	if p.bridge == "" {
		return true
	}

	isFixed := settings.IPv4.IsValid() || settings.IPv6.IsValid()
	hasSameRanges := isFixed == p.fixed && cmp.Or(settings.IPv4, p.ipv4) == p.ipv4 && cmp.Or(settings.IPv6, p.ipv6) == p.ipv6
	return hasSameRanges && cmp.Or(settings.Bridge, DefaultBridge) == p.bridge && len(p.leases) < p.capacity()/2
}

// takeReserved ends the reservation of a lease, and reports whether its network is still connected to the bridge.
func (n *Network) takeReserved(name string) bool {
	_, isReserved := n.reserved[name]
	delete(n.reserved, name)
	if !isReserved || !n.ready {
		return false
	}

	bridge, err := netlink.LinkByName(n.pool.bridge)
	if err != nil {
		return false
	}

	port, err := netlink.LinkByName(portName(n.pool.bridge, name))
	return err == nil && port.Attrs().MasterIndex == bridge.Attrs().Index && port.Attrs().MTU == bridge.Attrs().MTU
}

// KeepReserved removes the reserved networks that have expired, or are not among the named ones.
func (n *Network) KeepReserved(names []string) error {
	n.mutex.Lock()
	defer n.mutex.Unlock()

	var failures []error
	for name, expiry := range maps.Clone(n.reserved) {
		if !slices.Contains(names, name) || time.Now().After(expiry) {
			failures = append(failures, n.release(name))
		}
	}

	return errors.Join(failures...)
}
