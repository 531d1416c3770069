package daemon

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"colloid.net/internal/notice"
	"colloid.net/ipc/api"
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

	expiry *time.Timer // updates the alarm as notices expire

	refresh sync.Mutex // serializes table refreshes
	table   atomic.Pointer[datedTable]
	notices notice.Board
}

type datedTable struct {
	*dns.Table
	clients map[netip.Addr]dns.Forwarding
	made    time.Time
}

// network handles runnerd's report of the container network.
func (n *nameService) network(m *runnerpb.Network) error {
	ranges, err := rangesOf(m)
	if err != nil {
		return err
	}

	upToDate := n.server != nil && n.linked && n.generation == m.Generation
	if upToDate && len(ranges) > 0 {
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
		Ranges: ranges, Notices: &n.notices,
		Table: func() *dns.Table { return n.current(gateways).Table },
		Client: func(address netip.Addr) (dns.Forwarding, bool) {
			client, known := n.current(gateways).clients[address]
			return client, known
		},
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
		canonical := p.IsValid() && p == p.Masked() && !a.Is4In6()
		familyTaken := slices.ContainsFunc(list, func(other netip.Prefix) bool { return other.Addr().Is4() == a.Is4() })
		if !ok || !canonical || familyTaken {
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

	retry := func() { time.AfterFunc(namesRetry, func() { n.daemon.inbox.post(func() { n.ask(server, wanted) }) }) }
	request := &runnerpb.Attach{What: &runnerpb.Attach_Resolver{Resolver: wanted}}
	n.daemon.runner.Attach(request, func(file *os.File, err error) {
		if err != nil {
			retry()
		} else if err := server.Serve(file, wanted.Stream); err != nil {
			n.notices.Post("cannot serve DNS to containers: "+err.Error(), "Colloid keeps trying. If this alarm stays, restart colloid-meshd.")
			retry()
		}
	})
}

// showNotices turns the server's notices into an alarm. It may be called on any goroutine.
func (n *nameService) showNotices() {
	n.daemon.inbox.post(func() {
		var texts, hints []string
		for _, posted := range n.notices.List() {
			texts, hints = append(texts, posted.Text), append(hints, posted.Hint)
		}

		if n.expiry != nil {
			n.expiry.Stop()
		}
		if len(texts) == 0 {
			n.daemon.cell.ClearAlarm(api.AlarmDNSDegraded)
			return
		}

		hint := strings.Join(slices.Compact(hints), " ")
		n.daemon.cell.RaiseAlarm(api.AlarmDNSDegraded.Warning(strings.Join(texts, "; "), hint))
		n.expiry = time.AfterFunc(time.Minute, n.showNotices)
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
func (n *nameService) current(gateways []netip.Addr) *datedTable {
	if t := n.table.Load(); t != nil && time.Since(t.made) < namesKept {
		return t
	}

	n.refresh.Lock()
	defer n.refresh.Unlock()

	before := n.table.Load()
	if before != nil && time.Since(before.made) < namesKept {
		return before
	}

	fresh := make(chan datedTable, 1)
	n.daemon.inbox.post(func() {
		fresh <- datedTable{Table: n.daemon.assembly.Names(gateways), clients: n.daemon.assembly.Orchestrator.Forwarding()}
	})

	// If the event loop is stuck, the old table is renewed, so that not every query has to wait.
	next := datedTable{Table: dns.NewTable(nil)}
	if before != nil {
		next = *before
	}

	select {
	case next = <-fresh:
	case <-time.After(namesTimeout):
	case <-n.daemon.stopped:
	}

	next.made = time.Now()
	n.table.Store(&next)
	return &next
}
