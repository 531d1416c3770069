package demo

import (
	"context"
	"fmt"
	"sync"
	"time"
)

// visitInterval is the time between the starts of two visits. A visit starts even while others wait, so that no outage
// fits between two of them.
const visitInterval = 200 * time.Millisecond

// site is an application as its visitors use it. Its methods are called concurrently, and must not repeat an order.
type site interface {
	// read loads a page.
	read(ctx context.Context) error
	// order returns nil if the site has confirmed an order under this unique name.
	order(ctx context.Context, name string) error
}

// visitor reads a site's page and then places an order, again and again. One goroutine controls it.
type visitor struct {
	site    site
	cancel  context.CancelFunc
	running sync.WaitGroup

	mutex     sync.Mutex
	period    *period
	confirmed []string // names of orders
}

// period collects the visits that have started in a span of time, however late they end.
type period struct {
	placesOrders bool
	visits       sync.WaitGroup
	tally        tally // guarded by visitor.mutex
}

// tally sums up requests.
type tally struct {
	pages, orders requests
	longestWait   time.Duration
	firstFailure  error
}

type requests struct{ sent, failed int }

// Whether visits end with an order.
const (
	withOrders    = true
	withoutOrders = false
)

// startVisitor visits a site until stop is called.
func startVisitor(ctx context.Context, s site, placesOrders bool) *visitor {
	v := &visitor{site: s, period: &period{placesOrders: placesOrders}}
	ctx, v.cancel = context.WithCancel(ctx)

	v.running.Go(func() {
		ticks := time.Tick(visitInterval)
		for number := 1; ; number++ {
			v.startVisit(ctx, fmt.Sprint("Visitor ", number))
			select {
			case <-ctx.Done():
				return
			case <-ticks:
			}
		}
	})

	return v
}

func (v *visitor) stop() {
	v.cancel()
	v.running.Wait()
	v.period.visits.Wait()
}

func (v *visitor) startVisit(ctx context.Context, name string) {
	v.mutex.Lock()
	defer v.mutex.Unlock()

	p := v.period
	p.visits.Go(func() { v.visit(ctx, p, name) })
}

func (v *visitor) visit(ctx context.Context, p *period, name string) {
	sent := time.Now()
	err := v.site.read(ctx)
	v.record(&p.tally, &p.tally.pages, sent, err)
	if err != nil || !p.placesOrders {
		return
	}

	sent = time.Now()
	err = v.site.order(ctx, name)
	v.record(&p.tally, &p.tally.orders, sent, err)
	if err != nil {
		return
	}

	v.mutex.Lock()
	defer v.mutex.Unlock()
	v.confirmed = append(v.confirmed, name)
}

func (v *visitor) record(t *tally, kind *requests, sent time.Time, err error) {
	v.mutex.Lock()
	defer v.mutex.Unlock()

	kind.sent++
	t.longestWait = max(t.longestWait, time.Since(sent))
	if err != nil {
		kind.failed++
	}
	if t.firstFailure == nil {
		t.firstFailure = err
	}
}

// nextPeriod begins a new period, waits for the visits of the previous one, and returns their tally.
func (v *visitor) nextPeriod(placesOrders bool) tally {
	v.mutex.Lock()
	ended := v.period
	v.period = &period{placesOrders: placesOrders}
	v.mutex.Unlock()

	ended.visits.Wait()
	return ended.tally
}

// confirmedOrders returns the names of all orders that the site has confirmed so far.
func (v *visitor) confirmedOrders() []string {
	v.mutex.Lock()
	defer v.mutex.Unlock()
	return v.confirmed
}
