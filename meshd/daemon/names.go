package daemon

import (
	"fmt"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"colloid.net/ipc/runnerpb"
	"colloid.net/meshd/daemon/resolver"
	"colloid.net/meshd/network/dns"
)

const (
	// namesKept is how long the DNS table is cached.
	namesKept = 50 * time.Millisecond
	// namesTimeout is how long a query waits for a fresh table before using the old one.
	namesTimeout = time.Second
	// namesOverlap is how long old sockets are served after a new runnerd replaces them.
	namesOverlap = time.Second
	// namesRetry is the delay before a socket is requested again.
	namesRetry = time.Second
)

// nameService serves DNS to local containers on sockets passed by runnerd, and keeps running while runnerd is down. The
// reactor goroutine owns all fields except the table.
type nameService struct {
	daemon     *Daemon
	server     *resolver.Server
	generation uint64
	linked     bool // the sockets came from the current runnerd

	refresh sync.Mutex // serializes table refreshes
	table   atomic.Pointer[datedTable]
}

type datedTable struct {
	*dns.Table
	made time.Time
}

// network handles runnerd's report of the container network.
func (n *nameService) network(m *runnerpb.Network) error {
	ranges, err := rangesOf(m)
	if err != nil {
		return err
	}
	if n.server != nil && n.linked && n.generation == m.Generation && len(ranges) > 0 {
		return nil
	}
	old := n.server
	n.server, n.generation, n.linked = nil, m.Generation, true
	if old != nil {
		time.AfterFunc(namesOverlap, old.Close)
	}
	if len(ranges) == 0 {
		return nil
	}
	var gateways []netip.Addr
	for _, r := range ranges {
		gateways = append(gateways, r.Addr().Next())
	}
	n.table.Store(nil)
	n.server = resolver.New(resolver.Options{
		Ranges: ranges, Table: func() *dns.Table { return n.current(gateways) },
	})
	for _, r := range ranges {
		for _, stream := range []bool{false, true} {
			n.ask(n.server, &runnerpb.Resolver{Ipv6: r.Addr().Is6(), Stream: stream})
		}
	}
	return nil
}

// rangesOf accepts one range per family.
func rangesOf(m *runnerpb.Network) ([]netip.Prefix, error) {
	var list []netip.Prefix
	for _, r := range m.Ranges {
		a, ok := netip.AddrFromSlice(r.Address)
		p := netip.PrefixFrom(a, int(min(r.Bits, 1000)))
		if !ok || !p.IsValid() || p != p.Masked() || a.Is4In6() || len(list) == 2 ||
			len(list) == 1 && list[0].Addr().Is4() == a.Is4() {
			return nil, fmt.Errorf("the container network has too many or malformed address ranges (%d)", len(m.Ranges))
		}
		list = append(list, p)
	}
	return list, nil
}

// ask requests a socket from runnerd, retrying until it succeeds or the server is replaced.
func (n *nameService) ask(server *resolver.Server, wanted *runnerpb.Resolver) {
	if n.server != server || !n.linked {
		return // retried when the next runnerd reports its network
	}
	request := &runnerpb.Attach{What: &runnerpb.Attach_Resolver{Resolver: wanted}}
	n.daemon.runner.Attach(request, func(file *os.File, err error) {
		if err != nil {
			time.AfterFunc(namesRetry, func() { n.daemon.inbox.post(func() { n.ask(server, wanted) }) })
		} else if err := server.Serve(file, wanted.Stream); err != nil {
			n.daemon.log.Error("cannot serve DNS to containers", "error", err)
		}
	})
}

// detached records that runnerd disconnected. Its sockets remain in use.
func (n *nameService) detached() { n.linked = false }

func (n *nameService) close() {
	if n.server != nil {
		n.server.Close()
	}
}

// current returns a recent table. It is called from the server's goroutines.
func (n *nameService) current(gateways []netip.Addr) *dns.Table {
	if t := n.table.Load(); t != nil && time.Since(t.made) < namesKept {
		return t.Table
	}
	n.refresh.Lock()
	defer n.refresh.Unlock()
	before := n.table.Load()
	if before != nil && time.Since(before.made) < namesKept {
		return before.Table
	}
	fresh := make(chan *dns.Table, 1)
	n.daemon.inbox.post(func() { fresh <- n.daemon.assembly.Names(gateways) })
	timer := time.NewTimer(namesTimeout)
	defer timer.Stop()
	select {
	case t := <-fresh:
		n.table.Store(&datedTable{t, time.Now()})
		return t
	case <-timer.C:
	case <-n.daemon.stopped:
	}
	if before != nil {
		return before.Table
	}
	return dns.NewTable(nil)
}
