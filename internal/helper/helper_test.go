package helper

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/audit"
	"colloid.net/ipc/gwpb"
	"colloid.net/ipc/ring"
)

// testTimeout only ends a test that has failed.
const testTimeout = time.Minute

// testHelper is a running helper that speaks gwd's protocol and reports its calls. It refuses the address "forbidden",
// and takes "violation" for a protocol violation.
type testHelper struct {
	t       *testing.T
	process *Process
	socket  string
	calls   chan string
	cancel  func()
	isIdle  atomic.Bool
}

func (h *testHelper) Connected(*Session)                 { h.calls <- "connected" }
func (h *testHelper) Disconnected(_ *Session, err error) { h.calls <- "disconnected: " + err.Error() }
func (h *testHelper) Tick()                              {}

func (h *testHelper) Handle(s *Session, command *gwpb.Command) error {
	address := command.GetLease().GetVips()[0].Address
	switch address {
	case "violation":
		return errors.New("protocol violation")
	case "forbidden":
		s.Audit("announce", errors.New("outside the pools"))
	}

	h.calls <- "handled " + address
	return nil
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func startHelper(t *testing.T) *testHelper {
	// An abstract socket has no limit on the length of its directory.
	h := &testHelper{t: t, socket: fmt.Sprintf("@colloid-%d-%s", os.Getpid(), t.Name()), calls: make(chan string, 100)}
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: h.socket})
	check(t, err)
	defer listener.Close()

	file, err := listener.File()
	check(t, err)
	defer file.Close()

	descriptor, err := unix.FcntlInt(file.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	check(t, err)

	h.process = &Process{
		Directory: t.TempDir(), launcherFD: -1, listenFD: descriptor,
		release: make(chan os.Signal, 1), restart: make(chan os.Signal, 1),
		Release: func() { h.calls <- "released" }, IsIdle: h.isIdle.Load,
	}

	check(t, h.process.Open())
	ctx, cancel := context.WithCancel(context.Background())
	h.cancel = cancel
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		h.calls <- fmt.Sprint("returned: ", Serve(ctx, h.process, h))
	}()
	t.Cleanup(func() {
		cancel()
		<-stopped
		h.process.Close()
	})

	return h
}

// expect waits for the next calls, which must begin with the given texts.
func (h *testHelper) expect(calls ...string) {
	h.t.Helper()
	for _, want := range calls {
		select {
		case got := <-h.calls:
			if !strings.HasPrefix(got, want) {
				h.t.Fatalf("got %q, want %q", got, want)
			}
		case <-time.After(testTimeout):
			h.t.Fatalf("timed out waiting for %q", want)
		}
	}
}

// connect connects as meshd.
func (h *testHelper) connect() *ring.Link {
	h.t.Helper()
	conn, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: h.socket})
	check(h.t, err)
	link, err := ring.Accept(conn)
	check(h.t, err)
	h.t.Cleanup(func() { link.Close() })
	return link
}

// awaitAcknowledgement reads events until one acknowledges a sequence number.
func (h *testHelper) awaitAcknowledgement(link *ring.Link, sequence uint64) {
	h.t.Helper()
	buffer := make([]byte, ring.RecordMax)
	for deadline := time.Now().Add(testTimeout); time.Now().Before(deadline); {
		n, ok, err := link.Receive(buffer)
		check(h.t, err)
		if !ok {
			link.Wait(time.Second)
			continue
		}

		event, _, err := ring.Unmarshal[*gwpb.Event](buffer[:n])
		check(h.t, err)
		if event.Acknowledged == sequence {
			return
		}
	}

	h.t.Fatalf("command %d was not acknowledged", sequence)
}

func command(sequence uint64, address string) []byte {
	return ring.Marshal(sequence, &gwpb.Command{Lease: &gwpb.Lease{Vips: []*gwpb.VIP{{Address: address}}}})
}

func TestCommandsRunInOrderAndRefusalsAreLogged(t *testing.T) {
	h := startHelper(t)
	link := h.connect()
	link.Send(command(1, "first"))
	link.Send(ring.Marshal(2, nil)) // a heartbeat
	link.Send(command(3, "forbidden"))
	h.expect("connected", "handled first", "handled forbidden")
	h.awaitAcknowledgement(link, 3)

	h.process.Audit.Flush()
	log, err := os.ReadFile(filepath.Join(h.process.Directory, audit.FileName))
	check(t, err)
	if !strings.Contains(string(log), "outside the pools") {
		t.Errorf("the audit log lacks the refusal:\n%s", log)
	}
}

func TestViolationEndsTheSessionButNotTheHelper(t *testing.T) {
	h := startHelper(t)
	for _, violation := range []struct {
		record []byte
		cause  string
	}{
		{command(1, "replayed"), "command has sequence 1, expected 2"},
		{command(3, "skipped"), "command has sequence 3, expected 2"},
		{ring.Marshal(ring.Restart, nil), "command has sequence"}, // meshd cannot make a helper exit
		{command(2, "violation"), "protocol violation"},
		{[]byte{0xff}, ""},
	} {
		link := h.connect()
		link.Send(command(1, "first"))
		link.Send(violation.record)
		link.Send(command(2, "too late"))
		h.expect("connected", "handled first", "disconnected: "+violation.cause)
	}
}

func TestRestartedMeshdReplacesTheSession(t *testing.T) {
	h := startHelper(t)
	old := h.connect()
	h.expect("connected")
	link := h.connect()
	h.expect("disconnected: replaced", "connected")
	old.Send(command(1, "from the old meshd"))
	link.Send(command(1, "from the new meshd"))
	h.expect("handled from the new meshd")
}

// Workloads and addresses survive SIGTERM, which an upgrade may send.
func TestOnlyTheReleaseSignalUndoesTheHelpersWork(t *testing.T) {
	t.Run("terminate", func(t *testing.T) {
		h := startHelper(t)
		h.connect()
		h.expect("connected")
		h.cancel()
		h.expect("disconnected", "returned: <nil>")
	})

	t.Run("release", func(t *testing.T) {
		h := startHelper(t)
		h.connect()
		h.expect("connected")
		h.process.release <- ReleaseSignal
		h.expect("released", "disconnected", "returned: <nil>")
	})
}

func TestRestartIsAnnouncedToMeshd(t *testing.T) {
	h := startHelper(t)
	link := h.connect()
	h.expect("connected")
	h.process.restart <- unix.SIGUSR2
	h.awaitAcknowledgement(link, ring.Restart)
	link.Send(ring.Marshal(ring.Restart, nil))
	h.expect("disconnected", "returned: <nil>")
}

func TestAnIdleHelperExitsOnlyAfterMeshdHasHungUp(t *testing.T) {
	h := startHelper(t)
	link := h.connect()
	h.expect("connected")

	h.isIdle.Store(true)
	time.Sleep(3 * tickInterval)
	link.Send(command(1, "a"))
	h.expect("handled a")

	link.Close()
	h.expect("disconnected", "returned: <nil>")
}
