package netem

import (
	"context"
	"fmt"
	"os"
	"testing"
	"time"

	"colloid.net/internal/testenv"
)

// roundTrip is the emulated RTT.
const roundTrip = 50 * time.Millisecond

// newLink creates a link, or skips the test if the host cannot. Under make vm a skip is a failure.
func newLink(t *testing.T, options Options) *Link {
	t.Helper()
	testenv.Needs(t, testenv.NetworkNamespaces)

	l, err := New(options)
	if err != nil {
		testenv.SkipToVM(t, "netem: "+err.Error())
	}
	t.Cleanup(func() {
		if err := l.Close(); err != nil {
			t.Error(err)
		}
	})

	return l
}

func newPair(t *testing.T, l *Link, port uint16) *Pair {
	t.Helper()
	p, err := NewPair(l.Ends(port), t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := p.Close(); err != nil {
			t.Error(err)
		}
	})

	return p
}

// bench prints a result in the format of make bench-core.
func bench(name string, t Transfer) { fmt.Printf("BENCH %s %.2f\n", name, t.Rate()) }

// busyShare is the CPU utilization above which a transfer may be CPU-bound. It is low because cells are single-threaded
// and an emulator underreports.
const busyShare = 0.4

// counted reports whether the VM clock counts instructions, which makes results reproducible.
func counted() bool { return os.Getenv("COLLOID_VM_COUNTED") != "" }

// judge returns the function for reporting low throughput. It fails the test unless the transfer was CPU-bound.
func judge(t *testing.T, transfer Transfer) func(format string, arguments ...any) {
	if transfer.Busy > busyShare && !counted() {
		return t.Logf
	}
	return t.Errorf
}

// Data must arrive intact over a 50 ms path with 0% and 1% loss. With loss, a stream must match kernel TCP unless it is
// CPU-bound. With an instruction-counting clock, it must also reach the absolute targets.
// Covers: F151.
func TestStreamsBesideCUBIC(t *testing.T) {
	for _, c := range []struct {
		name         string
		loss         float32
		want         float64 // MB/s
		ours, kernel time.Duration
	}{{"50ms", 0, 15, 6 * time.Second, 3 * time.Second}, {"50ms_1pct", 1, 3, 3 * time.Second, 3 * time.Second}} {
		t.Run(c.name, func(t *testing.T) {
			l := newLink(t, Options{RoundTrip: roundTrip, LossPercent: c.loss})
			p := newPair(t, l, 12421)
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			defer cancel()

			ours, err := p.Send(ctx, c.ours)
			if err != nil {
				t.Fatal(err)
			}

			kernel, err := l.SendTCP(ctx, c.kernel)
			if err != nil {
				t.Fatal(err)
			}

			t.Logf("stream: %v, %.1f times CUBIC", ours, ours.Rate()/kernel.Rate())
			t.Logf("CUBIC:  %v", kernel)
			bench("netem_stream_"+c.name+"_mb_s", ours)
			bench("netem_tcp_"+c.name+"_mb_s", kernel)
			if counted() && ours.Rate() < c.want {
				t.Errorf("a stream has %.2f MB/s, want %v", ours.Rate(), c.want)
			}
			if c.loss > 0 && ours.Rate() < kernel.Rate() {
				judge(t, ours)("with %v %% loss a stream has %.2f MB/s and CUBIC %.2f, processors busy %.0f %%",
					c.loss, ours.Rate(), kernel.Rate(), ours.Busy*100)
			}
		})
	}
}

// Two pairs of cells share a rate-limited link. The second starts later, and their rates are compared while both send.
// Covers: F151.
func TestTwoStreamsShareALink(t *testing.T) {
	const bytesPerSecond = 400_000
	l := newLink(t, Options{RoundTrip: roundTrip, BytesPerSecond: bytesPerSecond})
	pairs := []*Pair{newPair(t, l, 12421), newPair(t, l, 12521)}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()

	const later, together = time.Second, 7 * time.Second
	done := make(chan error, len(pairs))
	for i, p := range pairs {
		if i > 0 {
			time.Sleep(later)
		}
		go func() {
			_, err := p.Send(ctx, together+later)
			done <- err
		}()
	}

	time.Sleep(later)
	began, before := sample(), [2]int64{pairs[0].Arrived(), pairs[1].Arrived()}
	time.Sleep(together - later)
	var shares [2]Transfer

	for i, p := range pairs {
		shares[i] = began.until(sample(), p.Arrived()-before[i])
		t.Logf("stream %d: %v", i+1, shares[i])
	}

	for range pairs {
		if err := <-done; err != nil {
			t.Error(err)
		}
	}

	least, most := min(shares[0].Rate(), shares[1].Rate()), max(shares[0].Rate(), shares[1].Rate())
	fmt.Printf("BENCH netem_stream_share %.2f\n", most/least)
	if most > 2*least {
		judge(t, shares[0])("of two streams one has %.0f %% of the other, processors busy %.0f %%",
			100*most/least, shares[0].Busy*100)
	}
}
