package podnet

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/clusternet"
	"colloid.net/runnerd/policy"
)

// vacancy is how long a port stays free after another program has used it. That program may only be restarting.
const vacancy = 30 * time.Second

// ErrRecentlyUsed is the cause of a SkippedPort that is free, and will be published if it stays free.
var ErrRecentlyUsed = errors.New("another program has used it recently")

// Publication is the ports that belong to a workload and not to one container. This package holds them, lets the host's
// firewall judge their clients, and marks the accepted connections. bpfd then chooses an instance on any cell.
type Publication struct {
	// IsEnabled is set on a host with the cluster network. Containers then hold only their ports with mode=host.
	IsEnabled bool
	// Ports has the workload key of each port. The ports are single ones, without a container port.
	Ports map[workload.Port]string
	// EdgeHolds has those of Ports on which the edge listens. Their rules take its clients, and its socket stands in for ours.
	EdgeHolds map[workload.Port]bool
	// Vacated has the numbers and protocols of the ports of stopped workloads. It does not survive a restart of runnerd.
	Vacated map[workload.Port]bool
}

// Vacate adds the ports of a stopped workload. Any program may have them, and the workload's start does not wait for vacancy.
func (p *Publication) Vacate(ports []workload.Port) {
	if p.Vacated == nil {
		p.Vacated = map[workload.Port]bool{}
	}
	for _, port := range ports {
		p.Vacated[numberOf(port)] = true
	}
}

// IsEmpty reports whether no workload has a port. The network stays up for a stopped one, which then starts sooner.
func (p Publication) IsEmpty() bool { return len(p.Ports) == 0 && len(p.Vacated) == 0 }

func numberOf(port workload.Port) workload.Port {
	return workload.Port{Host: port.Host, Protocol: port.Protocol}
}

// PublishAtEdge adds a port on which the edge listens.
func (p *Publication) PublishAtEdge(port workload.Port, key string) {
	if p.EdgeHolds == nil {
		p.EdgeHolds = map[workload.Port]bool{}
	}
	p.Ports[port] = key
	p.EdgeHolds[port] = true
}

// SortedPorts returns the keys of Ports in a fixed order.
func (p Publication) SortedPorts() []workload.Port {
	return slices.SortedFunc(maps.Keys(p.Ports), comparePorts)
}

func comparePorts(a, b workload.Port) int {
	return cmp.Or(cmp.Compare(a.Host, b.Host), cmp.Compare(a.Protocol, b.Protocol), a.BoundTo().Compare(b.BoundTo()))
}

// SkippedPort is a port of the Publication that this host does not publish.
type SkippedPort struct {
	Port     workload.Port
	Workload string // key
	Cause    error
	Hint     string
}

// clusterPort is the state of one port of the Publication.
type clusterPort struct {
	socket  *heldPort // nil unless the port is held
	failure error     // why it is not held; nil if there is nothing to report
	busyAt  time.Time // when another program was last seen to have it
}

// Publication returns the last argument of Publish, which survives a restart of runnerd.
func (n *Network) Publication() Publication {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	return n.pool.publication
}

// Publish replaces the publication, which the caller must not change afterwards. A port that is in use is skipped, and
// Check tries it again.
func (n *Network) Publish(p Publication, settings policy.Network) error {
	n.mutex.Lock()
	defer n.mutex.Unlock()

	n.pool.publication = p
	maps.DeleteFunc(n.pool.contested, func(number workload.Port, _ bool) bool { return p.Vacated[number] })
	if !p.IsEmpty() {
		if err := n.choose(Request{Settings: settings}); err != nil {
			return err
		}
	}

	// A full disk must not keep ports from working.
	saveErr := n.pool.save()
	changed := n.syncPorts()
	var err error
	switch {
	case n.pool.isIdle():
		err = n.downIfIdle()
	case n.ready:
		err = n.applyRules()
	default:
		err = n.up()
	}

	return errors.Join(err, n.forgetFlows(changed), saveErr)
}

// SkippedPorts returns the ports of the publication that could not be bound.
func (n *Network) SkippedPorts() (skipped []SkippedPort) {
	n.mutex.Lock()
	defer n.mutex.Unlock()

	for _, port := range n.pool.publication.SortedPorts() {
		if c := n.clusterPorts[port]; c != nil && c.failure != nil {
			skipped = append(skipped, SkippedPort{port, n.pool.publication.Ports[port], c.failure, busyPortHint(port)})
		}
	}

	return skipped
}

// busyPortHint returns the remedy for a port that another program uses.
func busyPortHint(port workload.Port) string {
	remedy := "Stop that program, or publish another port"
	if port.Host == dnsPort && !port.Address.IsValid() {
		remedy = "If that program is systemd-resolved, set DNSStubListener=no in /etc/systemd/resolved.conf and restart it. " +
			"Or publish the port on one address of a host, as in 192.0.2.1:53:53/" + protocolName(port.Protocol)
	}
	return fmt.Sprintf("%s. Colloid publishes the port once it has been free for %v.", remedy, vacancy)
}

// syncPorts makes the sockets match the leases and the publication, and returns the ports that it bound or closed.
func (n *Network) syncPorts() (changed []workload.Port) {
	for port, c := range n.clusterPorts {
		if _, isDesired := n.pool.publication.Ports[port]; !isDesired || n.pool.publication.EdgeHolds[port] {
			c.close()
			delete(n.clusterPorts, port)
			changed = append(changed, port)
		}
	}

	for name := range n.pool.leases {
		added, _ := n.holdPorts(name) // Check reports a failure
		changed = append(changed, added...)
	}

	return append(changed, n.holdClusterPorts()...)
}

// holdClusterPorts binds the ports of the publication that are not bound yet, and returns those.
func (n *Network) holdClusterPorts() (added []workload.Port) {
	before := maps.Clone(n.pool.contested)
	for port := range n.pool.publication.Ports {
		if n.pool.publication.EdgeHolds[port] {
			continue
		}

		number := numberOf(port)
		c := n.clusterPorts[port]
		if c == nil {
			c = new(clusterPort)
			n.clusterPorts[port] = c
			if n.pool.contested[number] {
				c.busyAt = time.Now() // the program may not have started yet
			}
		}

		if c.socket != nil {
			continue
		}

		// The container may be a revision with mode=host that is being replaced, so the port does not wait for vacancy.
		c.failure = n.pool.checkPorts("", []workload.Port{port})
		if c.failure != nil {
			continue
		}

		socket, err := n.clusterRelay(port).hold(port, port.Host)
		var lacksAddress *Refusal
		switch {
		case errors.As(err, &lacksAddress): // a port is published only where its address exists
		case err != nil:
			c.failure, c.busyAt = err, time.Now()
			n.pool.contested[number] = true
		case time.Since(c.busyAt) < n.vacancy:
			socket.close()
			c.failure = ErrRecentlyUsed
		default:
			c.socket = socket
			added = append(added, port)
			delete(n.pool.contested, number)
		}
	}

	if !maps.Equal(before, n.pool.contested) {
		if err := n.pool.save(); err != nil {
			slog.Warn("cannot record the ports that other programs use", "error", err)
		}
	}

	return added
}

// clusterRelay serves the clients that the kernel cannot forward by connecting to the port again, as the host.
func (n *Network) clusterRelay(port workload.Port) *relay {
	r := &relay{quotas: n.relayed}
	r.onLimit = func(_ netip.Addr, limit string) {
		n.options.Notices.Post("published ports reached their limit of "+limit,
			"Let local clients connect to 127.0.0.1 instead of ::1.")
	}
	r.address.Store(new(relayedTo(port)))
	return r
}

// relayedTo returns the address at which the relay of a port reaches the kernel's translation.
func relayedTo(port workload.Port) netip.Addr {
	if port.Families == workload.IPv6 {
		return clusternet.TranslatedAt(netip.IPv6Loopback())
	}
	return cmp.Or(clusternet.TranslatedAt(port.Address), netip.AddrFrom4([4]byte{127, 0, 0, 1}))
}

func (c *clusterPort) close() {
	if c.socket != nil {
		c.socket.close()
		c.socket = nil
	}
}

// heldClusterPorts returns the ports of the publication that have a socket.
func (n *Network) heldClusterPorts() (held []workload.Port) {
	for port, c := range n.clusterPorts {
		if c.socket != nil {
			held = append(held, port)
		}
	}
	return held
}

// parsePublished reads "KEY PORT", with PORT as in a lease.
func (p *Publication) parsePublished(text string, isAtEdge bool) error {
	key, word, _ := strings.Cut(text, " ")
	port, err := parsePort(word)
	if err != nil || portText(port) != word {
		return fmt.Errorf("invalid published port %.80q", text)
	}
	p.Ports[port] = key
	if isAtEdge {
		p.PublishAtEdge(port, key)
	}
	return nil
}
