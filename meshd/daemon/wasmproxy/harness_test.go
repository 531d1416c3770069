package wasmproxy

import (
	"context"
	"net/netip"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/mesh/wire"
)

// StartDaemon starts a daemon that joins seed, if that is valid. The external test package sets it, because package
// daemon imports this one.
var StartDaemon func(t testing.TB, seed netip.AddrPort) (proxy *Proxy, socket string, address netip.AddrPort)

type running struct {
	t       testing.TB
	proxy   *Proxy
	socket  string
	address netip.AddrPort
}

func startDaemon(t testing.TB) *running {
	r := &running{t: t}
	r.proxy, r.socket, r.address = StartDaemon(t, netip.AddrPort{})
	return r
}

func pair(t testing.TB) (a, b *running, target wire.CellID) {
	a, b = startDaemon(t), &running{t: t}
	b.proxy, b.socket, b.address = StartDaemon(t, a.address)
	for _, r := range []*running{a, b} {
		testenv.Eventually(t, "two cells see each other", func() (done bool) {
			r.inspect(func(c *cell.Cell) {
				target = c.Self()
				done = c.AliveCount() == 2 && c.Phase() != cell.Booting
			})
			return done
		})
	}

	return a, b, target
}

func (r *running) inspect(f func(*cell.Cell)) {
	r.proxy.onReactor(context.Background(), func() { f(r.proxy.config.Cell) })
}

func dialStreams(t testing.TB, r *running) *api.StreamConnection {
	t.Helper()
	c, err := api.DialStreams(r.socket)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	c.SetReadDeadline(time.Now().Add(30 * time.Second))
	return c
}

func next(t testing.TB, c *api.StreamConnection) api.StreamEvent {
	t.Helper()
	event, err := c.Next()
	if err != nil {
		t.Fatal(err)
	}
	return event
}
