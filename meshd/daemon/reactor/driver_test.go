package reactor

import (
	"bytes"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
)

const seccompChild = "REACTOR_TEST_SECCOMP"

// inChild reruns the named test in a subprocess, which calls child first. This is needed because a seccomp filter
// cannot be removed.
func inChild(t *testing.T, child func() error, test func(t *testing.T)) {
	if os.Getenv(seccompChild) == t.Name() {
		if err := child(); err != nil {
			t.Skipf("seccomp: %v", err)
		}
		test(t)
		return
	}

	command := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v")
	command.Env = append(os.Environ(), seccompChild+"="+t.Name())
	output, err := command.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	if strings.Contains(string(output), "SKIP") {
		t.Skipf("%s", output)
	}
}

// A kernel without IPv6, as ipv6.disable=1 makes it, gets an IPv4 socket.
// Covers: F34.
func TestKernelWithoutIPv6(t *testing.T) {
	inChild(t, denyIPv6, func(t *testing.T) {
		for _, driver := range drivers {
			r := open(t, small(driver, netip.AddrPort{}))
			if r.LocalAddress().Addr() != netip.IPv4Unspecified() {
				t.Errorf("bound to %v", r.LocalAddress())
			}
			run(t, r, echo(r))
			port := r.LocalAddress().Port()
			roundTrip(t, dial(t, netip.AddrPortFrom(netip.MustParseAddr("127.0.0.5"), port)), "ping")
		}
	})
}

func denyIPv6() error {
	return install([]unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: 0},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_SOCKET, Jt: 0, Jf: 3},
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: 16}, // the first argument
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.AF_INET6, Jt: 0, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EAFNOSUPPORT)},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	})
}

// install puts a filter on all threads of the process.
func install(filter []unix.SockFilter) error {
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return err
	}

	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	_, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER,
		unix.SECCOMP_FILTER_FLAG_TSYNC, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return errno
	}

	return nil
}

// Datagrams have DF set regardless of the cached path MTU.
// Covers: F30.
func TestDontFragmentIsSet(t *testing.T) {
	for _, bind := range []string{"[::]:0", "127.0.0.1:0"} {
		r := open(t, small(DriverEpoll, netip.MustParseAddrPort(bind)))
		fd := coreOf(r).socket.fd
		v, err := unix.GetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER)
		if err != nil || v != unix.IP_PMTUDISC_PROBE {
			t.Errorf("%s: IP_MTU_DISCOVER %d, %v", bind, v, err)
		}
		if coreOf(r).family != unix.AF_INET6 {
			continue
		}
		if v, err := unix.GetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_DONTFRAG); err != nil || v != 1 {
			t.Errorf("%s: IPV6_DONTFRAG %d, %v", bind, v, err)
		}
	}
}

// An MTU error is reported with its destination, and small datagrams still get through.
// Covers: F30.
func TestLowMTUIsReported(t *testing.T) {
	testenv.Needs(t, testenv.NetworkNamespaces)

	onBothDrivers(t, func(t *testing.T, driver string) {
		for _, bind := range []string{"127.0.0.1:0", "[::]:0"} {
			var r Reactor
			inLowMTUNamespace(t, func() { r = open(t, small(driver, netip.MustParseAddrPort(bind))) })
			if r == nil {
				t.Skip("no reactor in the namespace")
			}

			to := netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), r.LocalAddress().Port())
			failed := make(chan unix.Errno, 1)
			got := make(chan int, 1)

			run(t, r, &script{
				wake: func() {
					r.Send(to, make([]byte, 1200))
					r.Send(to, make([]byte, 1000))
				},
				failed: func(path netip.AddrPort, reason unix.Errno) {
					if path == to {
						failed <- reason
					}
				},
				datagram: func(_ netip.AddrPort, _ netip.Addr, d []byte) { got <- len(d) },
			})

			r.Wake()
			if reason := <-failed; reason != unix.EMSGSIZE {
				t.Errorf("%s: %v", bind, reason)
			}
			if size := <-got; size != 1000 {
				t.Errorf("%s: %d bytes arrived", bind, size)
			}
			if c := r.Counters(); c.SendTooLong != 1 {
				t.Errorf("%s: %+v", bind, c)
			}
		}
	})
}

// inLowMTUNamespace calls f in a network namespace whose only link has an MTU of 1100. The thread is not used for
// anything else afterwards.
func inLowMTUNamespace(t *testing.T, f func()) {
	t.Helper()
	done := make(chan error, 1)
	go func() {
		defer close(done) // f may skip the test, which ends this goroutine

		runtime.LockOSThread()
		err := unix.Unshare(unix.CLONE_NEWNET)
		if err == nil {
			err = lowerLoopbackMTU()
		}
		if err == nil {
			f()
		}

		done <- err
	}()
	if err := <-done; err != nil {
		t.Skipf("network namespace: %v", err)
	}
}

func lowerLoopbackMTU() error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)

	request, err := unix.NewIfreq("lo")
	if err != nil {
		return err
	}

	request.SetUint16(unix.IFF_UP)
	if err := unix.IoctlIfreq(fd, unix.SIOCSIFFLAGS, request); err != nil {
		return err
	}

	request.SetUint32(1100)
	return unix.IoctlIfreq(fd, unix.SIOCSIFMTU, request)
}

// Segmented runs arrive as the original datagrams, across mixed sizes, two destinations and the run limit.
// Covers: F129.
func TestRunsArriveAsDatagrams(t *testing.T) {
	onBothDrivers(t, func(t *testing.T, driver string) {
		bind := netip.MustParseAddrPort("127.0.0.1:0")
		options := small(driver, bind)
		options.SendQueue, options.QueueEntries, options.ReceiveBuffers = 512, 1024, 1024
		r, other := open(t, options), open(t, options)
		var want []int

		for i := range 150 {
			want = append(want, 1200-200*(i/70))
			if i%40 == 39 {
				want = append(want, 700+i)
			}
		}

		got := make(chan []byte, 2*len(want))
		take := func(_ netip.AddrPort, _ netip.Addr, d []byte) { got <- bytes.Clone(d) }
		run(t, other, &script{datagram: take})

		run(t, r, &script{datagram: take, wake: func() {
			for i, size := range want {
				d := bytes.Repeat([]byte{byte(i)}, size)
				if r.Send(other.LocalAddress(), d); i%50 == 0 {
					r.Send(r.LocalAddress(), d)
				}
			}
		}})

		r.Wake()
		counts := map[int]int{}
		for range len(want) + (len(want)+49)/50 {
			select {
			case d := <-got:
				i := int(d[0])
				counts[i]++
				if len(d) != want[i] || !bytes.Equal(d, bytes.Repeat(d[:1], len(d))) {
					t.Fatalf("datagram %d has %d bytes, was sent with %d", i, len(d), want[i])
				}
			case <-time.After(5 * time.Second):
				t.Fatalf("%d different ones arrived of %d: %+v", len(counts), len(want), r.Counters())
			}
		}

		for i := range want {
			if n := counts[i]; n != 1 && !(n == 2 && i%50 == 0) {
				t.Errorf("datagram %d arrived %d times", i, n)
			}
		}
	})
}

// The VM runs this on Linux 5.10, whose io_uring is too old.
// Covers: ARCH-6.
func TestDefaultDriverWorksOnThisKernel(t *testing.T) {
	r := open(t, small(DriverAuto, loopback4))
	t.Log(r.Driver())

	run(t, r, echo(r))
	roundTrip(t, dial(t, r.LocalAddress()), "ping")
}
