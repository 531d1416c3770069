package chaos

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"colloid.net/test/chaos/judge"
	"colloid.net/test/cluster"
)

// smoothEvents lists the kinds of event in which no page may fail. Those with true are planned, so no write may fail either.
var smoothEvents = map[string]bool{"release": true, "rollback": true, "new-secret": true, "drain": true, "reboot": true, "power-cut": false}

// smoothEvent is one of smoothEvents while it is played.
type smoothEvent struct {
	label     string
	isPlanned bool
	lostEdge  atomic.Value // the IP address of the host that goes down, as a string
}

// excuseEdge allows the requests to fail that go to a host which is about to go down.
func (c *clients) excuseEdge(h *cluster.Host) {
	if event := c.smooth.Load(); event != nil {
		event.lostEdge.Store(h.Address.String())
	}
}

// edgeKey is the context key of an *atomic.Value that receives the IP address of a request's edge.
type edgeKey struct{}

func noteEdge(ctx context.Context, conn net.Conn) {
	if edge, ok := ctx.Value(edgeKey{}).(*atomic.Value); ok {
		edge.Store(conn.RemoteAddr().(*net.TCPAddr).IP.String())
	}
}

// judgeRequest sends a request, and records a violation if it fails although the current event should only delay it.
func (y *year) judgeRequest(ctx context.Context, service string, send func(context.Context) error) error {
	var edge atomic.Value
	event := y.clients.smooth.Load()
	err := send(context.WithValue(ctx, edgeKey{}, &edge))

	isWithinEvent := event != nil && event == y.clients.smooth.Load()
	if err == nil || ctx.Err() != nil || !isWithinEvent {
		return err
	}

	hasLostEdge := edge.Load() != nil && edge.Load() == event.lostEdge.Load()
	if !hasLostEdge && (service == pages || event.isPlanned) {
		y.judge.Check(judge.Available, fmt.Errorf("%s: a request for %s through %v failed: %w", event.label, service, edge.Load(), err))
	}
	return err
}

// startVisitors begins a smooth event. Until stop is called, visitors load a page that needs the database. A visit starts
// even while others wait, so that no outage fits between two of them.
func (y *year) startVisitors(isPlanned bool) (stop func()) {
	y.clients.smooth.Store(&smoothEvent{label: y.label, isPlanned: isPlanned})

	var sent, failed atomic.Int64
	visit := func() {
		err := y.judgeRequest(y.ctx, pages, func(ctx context.Context) error {
			_, err := y.clients.request(ctx, http.MethodGet, shopURL+"migrations", "")
			return err
		})

		sent.Add(1)
		if err != nil && failed.Add(1) == 1 {
			y.note("visitors: a page fails: %v", err)
		}
	}

	var isOver atomic.Bool
	var visitors sync.WaitGroup
	visitors.Go(func() {
		for ticks := time.Tick(y.options.Interval); !isOver.Load(); <-ticks {
			visitors.Go(visit)
		}
	})

	return func() {
		isOver.Store(true)
		visitors.Wait()
		y.clients.smooth.Store(nil)
		y.note("visitors: %d of %d pages failed", failed.Load(), sent.Load())
	}
}
