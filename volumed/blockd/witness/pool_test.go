package witness

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/volumed/blockd/replica"
	"colloid.net/volumed/blockd/store"
)

// host runs a pool in virtual time.
type host struct {
	*Pool
	t      *testing.T
	bucket *bucket
	named  atomic.Uint64 // the witness that its volumes name
	cancel func()
}

func startHost(t *testing.T, b *bucket) *host {
	h := &host{t: t, bucket: b}
	h.start(filepath.Join(t.TempDir(), "witnesses"), bucketConfig("a"))
	t.Cleanup(h.stop)
	return h
}

func (h *host) start(path string, config Config) {
	ctx, cancel := context.WithCancel(context.Background())
	h.cancel = cancel
	h.Pool = openPool(path, h.bucket.connect)
	h.Configure(config)
	go h.Run(ctx, func(id uint64) bool { return id == h.named.Load() })
	synctest.Wait()
}

func (h *host) stop() {
	h.cancel()
	synctest.Wait()
}

func (h *host) restart(config Config) {
	h.stop()
	h.start(h.path, config)
}

func (h *host) issue() store.Ticket {
	number, err := h.Issue(h.t.Context(), h.Current())
	expect(h.t, err, nil)
	return store.Ticket{Witness: h.Current(), Number: number}
}

func (b *bucket) setDown(isDown bool) {
	b.Lock()
	defer b.Unlock()
	b.isDown = isDown
}

func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func TestAFormerWitnessStaysWhileATicketNamesIt(t *testing.T) {
	for _, next := range []Config{{}, bucketConfig("b")} {
		synctest.Test(t, func(t *testing.T) {
			h := startHost(t, newBucket())
			old := h.issue()
			h.named.Store(old.Witness)
			h.restart(next)
			pass(time.Hour)
			expect(t, h.Claim(t.Context(), old, first), nil)

			h.named.Store(0)
			pass(time.Hour)
			expect(t, h.Claim(t.Context(), old, first), errUnknown)
			expect(t, h.Retire(t.Context(), old), nil)
			if text, _ := os.ReadFile(h.path); strings.Contains(string(text), "secret-of-a") {
				t.Error("the old credentials are kept for ever")
			}
		})
	}
}

func TestARetiredTicketIsDeletedADayLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startHost(t, newBucket())
		old := h.issue()
		expect(t, h.Retire(t.Context(), old), nil)
		h.restart(bucketConfig("a"))

		pass(23 * time.Hour)
		expect(t, h.Check(t.Context(), old), replica.ErrRefused)
		pass(2 * time.Hour)
		expect(t, h.Check(t.Context(), old), replica.ErrMissing)
	})
}

func TestAFailingWitnessGetsNoNewTickets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startHost(t, newBucket())
		issued := h.issue()
		for _, notice := range []func(){func() { pass(probeInterval) }, func() { h.Check(t.Context(), issued) }} {
			h.bucket.setDown(true)
			notice()
			synctest.Wait()
			if _, problem := h.Status(); problem == nil || h.Current() != 0 {
				t.Fatal("the failure goes unnoticed")
			}

			h.bucket.setDown(false)
			expect(t, h.Claim(t.Context(), issued, first), nil) // a claim does not wait for the probe
			pass(retryInterval)
			if h.Current() == 0 {
				t.Fatal("the recovery goes unnoticed")
			}
		}
	})
}

// TestAnIdlePairRestsAndRenewsHourly of package replica shows that a healthy volume makes just these three calls an hour.
func TestTwentyVolumesSendFewRequests(t *testing.T) {
	testenv.Full(t)
	synctest.Test(t, func(t *testing.T) {
		b := newBucket()
		owner, spare := startHost(t, b), startHost(t, b)
		var firstDay int
		for hour := range 48 {
			if hour == 24 { // the deletions begin
				firstDay = b.requests
			}
			for range 20 {
				issued := owner.issue()
				expect(t, spare.Check(t.Context(), issued), nil)
				expect(t, owner.Retire(t.Context(), issued), nil)
			}
			pass(time.Hour)
		}

		requests := b.requests - firstDay
		t.Logf("%d requests a day, and %d objects", requests, len(b.objects))
		if requests >= 5000 || len(b.objects) > 20*26 {
			t.Error("that is too many")
		}
	})
}
