package reactor

import (
	"bytes"
	"net"
	"net/netip"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"golang.org/x/sys/unix"
)

func TestEcho(t *testing.T) {
	onBothDrivers(t, func(t *testing.T, driver string) {
		r := open(t, small(driver, loopback4))
		run(t, r, echo(r))
		c := dial(t, r.LocalAddress())
		for range 100 {
			roundTrip(t, c, "ping")
		}

		roundTrip(t, c, strings.Repeat("x", wire.DatagramMax))
		if !strings.HasPrefix(r.Driver(), driver) {
			t.Errorf("Driver() = %q", r.Driver())
		}

		got := r.Counters()
		if got.Received != 101 || got.Sent != 101 || got.SendErrors != 0 {
			t.Errorf("counters %+v", got)
		}
	})
}

func TestEchoIPv6(t *testing.T) {
	onBothDrivers(t, func(t *testing.T, driver string) {
		r := open(t, small(driver, netip.MustParseAddrPort("[::1]:0")))
		local := make(chan netip.Addr, 1)
		run(t, r, &script{datagram: func(from netip.AddrPort, at netip.Addr, d []byte) {
			local <- at
			r.Send(from, d)
		}})

		roundTrip(t, dial(t, r.LocalAddress()), "ping")
		if at := <-local; at != netip.IPv6Loopback() {
			t.Errorf("received on %v", at)
		}
	})
}

// A wildcard socket serves IPv4 and IPv6 and reports the unmapped destination address. It replies from that address,
// which a connected client requires.
// Covers: F34.
func TestReplyUsesReceivingAddress(t *testing.T) {
	onBothDrivers(t, func(t *testing.T, driver string) {
		for _, bind := range []string{"[::]:0", "0.0.0.0:0"} {
			r := open(t, small(driver, netip.MustParseAddrPort(bind)))
			locals := make(chan netip.Addr, 1)
			run(t, r, &script{datagram: func(from netip.AddrPort, local netip.Addr, d []byte) {
				if from.Addr().Is4In6() || local.Is4In6() {
					t.Errorf("mapped address: from %v on %v", from, local)
				}
				locals <- local
				r.Send(from, d)
			}})

			targets := []string{"127.0.0.1", "127.0.0.9", "127.1.2.3"}
			if bind == "[::]:0" {
				targets = append(targets, "::1")
			}

			for _, target := range targets {
				to := netip.AddrPortFrom(netip.MustParseAddr(target), r.LocalAddress().Port())
				roundTrip(t, dial(t, to), "to "+target)
				if local := <-locals; local != to.Addr() {
					t.Errorf("%s: sent to %v, reported %v", bind, to.Addr(), local)
				}
			}
		}
	})
}

// Covers: F34.
func TestRouteIsForgottenWhenTheAddressIsGone(t *testing.T) {
	onBothDrivers(t, func(t *testing.T, driver string) {
		r := open(t, small(driver, netip.MustParseAddrPort("[::]:0")))
		c, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(loopback4))
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()

		peer := netip.MustParseAddrPort(c.LocalAddr().String())
		routes := coreOf(r).routes
		routes.remember(peer, netip.MustParseAddr("198.51.100.7")) // not an address of this host
		failed := make(chan unix.Errno, 4)

		run(t, r, &script{
			wake: func() { r.Send(peer, []byte("hello")) },
			failed: func(to netip.AddrPort, reason unix.Errno) {
				if to == peer {
					failed <- reason
				}
			},
		})

		r.Wake()
		select {
		case <-failed:
		case <-time.After(timeout):
			t.Fatalf("no failure reported: %+v", r.Counters())
		}

		r.Wake()
		c.SetReadDeadline(time.Now().Add(timeout))
		if _, err := c.Read(make([]byte, 16)); err != nil {
			t.Fatalf("the second attempt did not arrive: %v", err)
		}
	})
}

func TestSendFrom(t *testing.T) {
	onBothDrivers(t, func(t *testing.T, driver string) {
		c, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(loopback4))
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()

		peer := netip.MustParseAddrPort(c.LocalAddr().String())
		r := open(t, small(driver, netip.MustParseAddrPort("[::]:0")))
		source := netip.MustParseAddr("127.7.7.7")
		run(t, r, &script{wake: func() { r.SendFrom(source, peer, []byte("x")) }})
		r.Wake()
		c.SetReadDeadline(time.Now().Add(timeout))

		_, from, err := c.ReadFromUDPAddrPort(make([]byte, 16))
		if err != nil || from.Addr().Unmap() != source {
			t.Fatalf("from %v, %v", from, err)
		}
	})
}

// A large burst arrives completely with only 8 receive buffers, although the multishot receive has to be rearmed many
// times.
// Covers: F126.
func TestBurstOf5000LosesNothing(t *testing.T) {
	onBothDrivers(t, func(t *testing.T, driver string) {
		const burst = 5000
		options := small(driver, loopback4)
		options.ReceiveBuffers = 8
		r := open(t, options)
		if r.Counters().SocketBuffer < 8<<20 {
			t.Skipf("needs CAP_NET_ADMIN: the receive buffer has only %d bytes", r.Counters().SocketBuffer)
		}

		sender := open(t, small(driver, loopback4))
		release := make(chan struct{})
		var got count

		run(t, r, &script{datagram: func(_ netip.AddrPort, _ netip.Addr, d []byte) {
			if got.Add(1) == 1 {
				<-release // the whole burst piles up in the kernel
			}
		}})

		payload := bytes.Repeat([]byte{7}, 200)
		to := r.LocalAddress()
		run(t, sender, &script{wake: func() {
			for range burst {
				sender.Send(to, payload)
			}
			close(release)
		}})

		sender.Wake()
		testenv.Eventually(t, "the burst has arrived", func() bool { return got.Load() >= burst })
		c := r.Counters()
		if c.Received != burst || c.KernelDrops != 0 {
			t.Errorf("received %d, lost %d of %d", c.Received, c.KernelDrops, burst)
		}
		if driver == DriverURing && c.BufferStalls == 0 {
			t.Error("the burst did not exhaust the receive buffers: nothing was tested")
		}
		if s := sender.Counters(); s.SendQueueFull == 0 || s.SendErrors != 0 {
			t.Errorf("sender: %+v", s)
		}
	})
}

// Unwatch releases the kernel's reference to a pipe, so the other end sees it close.
func TestUnwatchReleasesTheDescriptor(t *testing.T) {
	onBothDrivers(t, func(t *testing.T, driver string) {
		var pipe [2]int
		if err := unix.Pipe2(pipe[:], unix.O_CLOEXEC); err != nil {
			t.Fatal(err)
		}
		defer unix.Close(pipe[1])

		r := open(t, small(driver, loopback4))
		if err := r.WatchEventfd(pipe[0], func() {}); err != nil {
			t.Fatal(err)
		}

		var unwatched count
		run(t, r, &script{wake: func() { r.Unwatch(pipe[0]); unwatched.Add(1) }})
		testenv.Eventually(t, "asleep", func() bool { return r.Counters().Sleeps > 0 })
		r.Wake()
		testenv.Eventually(t, "unwatched", func() bool { return unwatched.Load() > 0 })
		unix.Close(pipe[0])

		testenv.Eventually(t, "the pipe is broken", func() bool {
			poll := []unix.PollFd{{Fd: int32(pipe[1]), Events: unix.POLLOUT}}
			unix.Poll(poll, 0)
			return poll[0].Revents&unix.POLLERR != 0
		})
	})
}

// Covers: F29.
func TestKernelDropsAreCounted(t *testing.T) {
	onBothDrivers(t, func(t *testing.T, driver string) {
		options := small(driver, loopback4)
		options.ReceiveBuffer = 4096
		r := open(t, options)
		release := make(chan struct{})
		run(t, r, &script{datagram: func(netip.AddrPort, netip.Addr, []byte) { <-release }})

		c := dial(t, r.LocalAddress())
		for range 500 {
			c.Write(make([]byte, 1000))
		}

		close(release)
		testenv.Eventually(t, "drops are counted", func() bool {
			c.Write([]byte("the count comes with a later datagram"))
			return r.Counters().KernelDrops > 0
		})
	})
}

// Datagrams over 1200 bytes are dropped, not truncated, even if they exceed the receive buffer.
// Covers: F126.
func TestOversizeIsDroppedAndCounted(t *testing.T) {
	onBothDrivers(t, func(t *testing.T, driver string) {
		r := open(t, small(driver, loopback4))
		run(t, r, echo(r))
		c := dial(t, r.LocalAddress())
		for _, size := range []int{wire.DatagramMax + 1, 1900, 2048, 9000, 60000} {
			c.Write(make([]byte, size))
		}

		roundTrip(t, c, strings.Repeat("y", wire.DatagramMax))
		roundTrip(t, c, "")
		if got := r.Counters(); got.Oversize != 5 || got.Received != 2 {
			t.Errorf("oversize %d, received %d", got.Oversize, got.Received)
		}
	})
}

func TestWakeFromManyThreads(t *testing.T) {
	onBothDrivers(t, func(t *testing.T, driver string) {
		r := open(t, small(driver, loopback4))
		var mutex sync.Mutex
		var posted, taken int

		run(t, r, &script{wake: func() {
			mutex.Lock()
			taken = posted
			mutex.Unlock()
		}})

		var group sync.WaitGroup
		for range 8 {
			group.Go(func() {
				for range 500 {
					mutex.Lock()
					posted++
					mutex.Unlock()
					r.Wake()
				}
			})
		}

		group.Wait()
		testenv.Eventually(t, "the last post was seen", func() bool {
			mutex.Lock()
			defer mutex.Unlock()
			return taken == 4000
		})
	})
}

func TestWatchEventfd(t *testing.T) {
	onBothDrivers(t, func(t *testing.T, driver string) {
		for _, flags := range []int{0, unix.EFD_NONBLOCK} {
			fd, err := unix.Eventfd(0, flags|unix.EFD_CLOEXEC)
			if err != nil {
				t.Fatal(err)
			}
			defer unix.Close(fd)

			r := open(t, small(driver, loopback4))
			var notified, unwatched count
			if err := r.WatchEventfd(fd, func() { notified.Add(1) }); err != nil {
				t.Fatal(err)
			}

			run(t, r, &script{wake: func() { r.Unwatch(fd); unwatched.Add(1) }})
			for i := range int64(50) {
				unix.Write(fd, []byte{1, 0, 0, 0, 0, 0, 0, 0})
				testenv.Eventually(t, "notified", func() bool { return notified.Load() == i+1 })
			}

			r.Wake()
			testenv.Eventually(t, "unwatched", func() bool { return unwatched.Load() == 1 })
			unix.Write(fd, []byte{1, 0, 0, 0, 0, 0, 0, 0})
			roundTripEventually(t, r)
			if notified.Load() != 50 {
				t.Errorf("notified %d times", notified.Load())
			}
		}
	})
}

// roundTripEventually makes sure that the reactor has gone through its loop a few times.
func roundTripEventually(t *testing.T, r Reactor) {
	for range 3 {
		before := r.Counters().Wakes
		r.Wake()
		testenv.Eventually(t, "woken", func() bool { return r.Counters().Wakes > before })
	}
}

func TestWatchesAreBounded(t *testing.T) {
	onBothDrivers(t, func(t *testing.T, driver string) {
		r := open(t, small(driver, loopback4))
		var fds []int
		for i := range WatchesMax + 1 {
			fd, err := unix.Eventfd(0, unix.EFD_CLOEXEC)
			if err != nil {
				t.Fatal(err)
			}
			defer unix.Close(fd)

			fds = append(fds, fd)
			if err := r.WatchEventfd(fd, func() {}); (err != nil) != (i == WatchesMax) {
				t.Fatalf("watch %d: %v", i, err)
			}
		}

		r.Unwatch(fds[3])
		if err := r.WatchEventfd(fds[WatchesMax], func() {}); err != nil {
			t.Error(err)
		}
	})
}

// The timer fires at the deadline, moves to an earlier one, and a later one is not missed.
// Covers: F130.
func TestDeadlineIsMet(t *testing.T) {
	onBothDrivers(t, func(t *testing.T, driver string) {
		r := open(t, small(driver, loopback4))
		var mutex sync.Mutex
		deadline := r.Now().Add(time.Hour)
		fired := make(chan time.Duration, 16)

		run(t, r, &script{
			wake: func() {},
			deadline: func() clock.Instant {
				mutex.Lock()
				defer mutex.Unlock()
				return deadline
			},
			tick: func() {
				mutex.Lock()
				defer mutex.Unlock()
				fired <- r.Now().Sub(deadline)
				deadline = r.Now().Add(time.Hour)
			},
		})

		for _, wait := range []time.Duration{50 * time.Millisecond, time.Millisecond, 20 * time.Millisecond, 0} {
			before := r.Counters().Sleeps
			r.Wake()
			testenv.Eventually(t, "asleep with a timer for the next hour", func() bool { return r.Counters().Sleeps > before })
			mutex.Lock()
			deadline = r.Now().Add(wait)
			mutex.Unlock()
			r.Wake()

			select {
			case late := <-fired:
				if late < 0 {
					t.Errorf("deadline in %v met %v early", wait, -late)
				}
			case <-time.After(timeout):
				t.Fatalf("deadline in %v never met", wait)
			}
		}

		if ticks := r.Counters().Ticks; ticks != 4 {
			t.Errorf("%d ticks for 4 deadlines", ticks)
		}
	})
}

// A permanently due timer must not starve datagrams.
func TestOverdueDeadlineDoesNotStarveReceiving(t *testing.T) {
	onBothDrivers(t, func(t *testing.T, driver string) {
		r := open(t, small(driver, loopback4))
		h := echo(r)
		h.deadline = func() clock.Instant { return 1 }
		run(t, r, h)
		roundTrip(t, dial(t, r.LocalAddress()), "ping")
	})
}

// Garbage collections under load do not stop the loop, and the memory the kernel writes to survives them.
// Covers: F127.
func TestLoopAnswersDuringGarbageCollections(t *testing.T) {
	testenv.Full(t)
	const collectionsWanted = 50

	onBothDrivers(t, func(t *testing.T, driver string) {
		r := open(t, small(driver, loopback4))
		run(t, r, echo(r))
		c := dial(t, r.LocalAddress())

		for range collectionsWanted {
			var isCollected atomic.Bool
			go func() {
				runtime.GC()
				isCollected.Store(true)
			}()

			for !isCollected.Load() {
				roundTrip(t, c, "during")
			}

			runtime.GC() // never returns if the waiting loop holds up the runtime
			roundTrip(t, c, "after")
		}
	})
}
