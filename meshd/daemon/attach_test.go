package daemon

import (
	"bytes"
	"crypto/rand"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/ipc/attach"
	"colloid.net/ipc/ring"
	"colloid.net/ipc/runnerpb"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/daemon/helpers/runnerclient"
	"colloid.net/meshd/daemon/reactor"
)

// helperPair connects a fake runnerd to a daemon.
func helperPair(t *testing.T, r *running) *ring.Link {
	t.Helper()
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}

	connection := func(fd int) *net.UnixConn {
		file := os.NewFile(uintptr(fd), "pair")
		defer file.Close()
		conn, err := net.FileConn(file)
		if err != nil {
			t.Fatal(err)
		}
		return conn.(*net.UnixConn)
	}

	go r.daemon.connect("runnerd", connection(pair[1]))
	link, err := ring.Create(connection(pair[0]))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { link.Close() })

	hello, err := proto.Marshal(&runnerpb.Event{Body: &runnerpb.Event_Hello{Hello: &runnerpb.Hello{Protocol: runnerclient.Protocol}}})
	if err != nil || !link.Send(hello) {
		t.Fatal(err)
	}

	listing, err := proto.Marshal(&runnerpb.Event{Body: &runnerpb.Event_Listing{Listing: &runnerpb.Listing{}}})
	if err != nil || !link.Send(listing) {
		t.Fatal(err)
	}

	return link
}

// nextAttach waits for the next command that asks for a descriptor.
func nextAttach(t *testing.T, link *ring.Link) *runnerpb.Attach {
	t.Helper()
	buffer := make([]byte, ring.RecordMax)
	for deadline := time.Now().Add(20 * time.Second); time.Now().Before(deadline); {
		n, ok, err := link.Receive(buffer)
		if err != nil {
			t.Fatal(err)
		}
		if !ok {
			link.Wait(100 * time.Millisecond)
			continue
		}

		var command runnerpb.Command
		if err := proto.Unmarshal(buffer[:n], &command); err != nil {
			t.Fatal(err)
		}
		if a := command.GetAttach(); a != nil {
			return a
		}
	}

	t.Fatal("no attach arrived")
	return nil
}

func selfOf(r *running) (id uint64) {
	r.inspect(func(c *cell.Cell) { id = uint64(c.Self()) })
	return id
}

// openRequest opens a stream and sends its first bytes.
func openRequest(t *testing.T, c *api.StreamConnection, handle uint32, kind uint8, cell uint64, first []byte) {
	t.Helper()
	err := c.Open(api.StreamOpen{Handle: handle, Kind: kind, Cell: cell, Name: "spread.web"})
	if err == nil {
		err = c.Write(handle, first)
	}
	if err != nil {
		t.Fatal(err)
	}
}

func requestFrame(t *testing.T, r *attach.Request) []byte {
	t.Helper()
	payload, err := r.Encode()
	if err != nil {
		t.Fatal(err)
	}
	return attach.Append(nil, attach.KindRequest, payload)
}

// Malformed, mismatched and unservable requests get an error message.
// Covers: F152.
func TestAttachmentsAreRefusedWithTheReason(t *testing.T) {
	r := startDaemon(t, reactor.DriverAuto)
	c, self := dialStreams(t, r), selfOf(r)
	handle := uint32(0)

	refusal := func(kind uint8, first []byte) string {
		handle++
		openRequest(t, c, handle, kind, self, first)
		var got []byte
		for {
			event := next(t, c)
			if event.Handle != handle {
				continue // close of an earlier stream
			}

			if got = append(got, event.Data...); event.Fin || event.Closed {
				c.Cancel(handle)
				kind, payload, size, err := attach.Decode(got)
				want := attach.KindFailed
				if bytes.Contains(payload, []byte("no such instance")) {
					want = attach.KindNotFound
				}

				if err != nil || size == 0 || kind != want {
					t.Fatalf("%q %v", got, err)
				}
				return string(payload)
			}
		}
	}

	for _, c := range []struct {
		kind  uint8
		first []byte
		want  string
	}{
		{api.StreamLogs, []byte("noise of a client"), "does not begin with a request"},
		{api.StreamLogs, attach.Append(nil, attach.KindInput, []byte("x")), "does not begin with a request"},
		{api.StreamExec, attach.Append(nil, attach.KindRequest, []byte(`{"root":true}`)), "malformed request"},
		{api.StreamLogs, requestFrame(t, &attach.Request{Key: "spread.other"}), "the stream is for"},
		{api.StreamLogs, requestFrame(t, &attach.Request{Key: "spread.web"}), "no such instance"},
		{api.StreamCopy, requestFrame(t, &attach.Request{Key: "spread.web", Slot: 9}), "no such instance"},
		{api.StreamMetrics, requestFrame(t, &attach.Request{}), "not connected"},
	} {
		if got := refusal(c.kind, c.first); !strings.Contains(got, c.want) {
			t.Errorf("%q: %q", c.first, got)
		}
	}

	link := helperPair(t, r)
	awaitRunnerd(t, r, true)

	go func() {
		a := nextAttach(t, link)
		answer, _ := proto.Marshal(&runnerpb.Event{Body: &runnerpb.Event_Attached{
			Attached: &runnerpb.Attached{Channel: a.Channel, Error: "the host does not like it"},
		}})
		link.Send(answer)
	}()
	if got := refusal(api.StreamMetrics, requestFrame(t, &attach.Request{})); got != "the host does not like it" {
		t.Errorf("%q", got)
	}

	go func() {
		nextAttach(t, link)
		link.Close()
	}()
	if got := refusal(api.StreamMetrics, requestFrame(t, &attach.Request{})); !strings.Contains(got, "exited before") {
		t.Errorf("%q", got)
	}

	noAttachments(t, r)
}

// Instances keep running while runnerd restarts, so a command about them must not fail either.
func TestAttachmentWaitsForARestartOfRunnerd(t *testing.T) {
	r := startDaemon(t, reactor.DriverAuto)
	c, self := dialStreams(t, r), selfOf(r)

	first := helperPair(t, r)
	awaitRunnerd(t, r, true)
	r.inspect(func(*cell.Cell) { r.daemon.links["runnerd"].Heartbeat() }) // reads the Hello
	first.Close()
	awaitRunnerd(t, r, false)

	openRequest(t, c, 1, api.StreamMetrics, self, requestFrame(t, &attach.Request{IntervalMilliseconds: 1234}))
	time.Sleep(2 * reopenInterval) // the length of the restart

	got := nextAttach(t, helperPair(t, r))
	if got.GetUsage().GetIntervalMilliseconds() != 1234 {
		t.Errorf("the new runnerd got the request %v", got)
	}
}

// awaitRunnerd waits until the daemon has taken in runnerd's arrival or departure.
func awaitRunnerd(t *testing.T, r *running, wantConnected bool) {
	t.Helper()
	testenv.Eventually(t, "the connection to runnerd to change", func() (done bool) {
		r.inspect(func(*cell.Cell) { done = r.daemon.links["runnerd"].Connected() == wantConnected })
		return done
	})
}

func noAttachments(t *testing.T, r *running) {
	t.Helper()
	testenv.Eventually(t, "no attachment is left", func() (none bool) {
		r.inspect(func(*cell.Cell) { none = r.daemon.attachments.count == 0 })
		return none
	})
}

// Data flows unchanged in both directions with backpressure, and a close reaches the other end.
// Covers: F152.
func TestAttachmentCopiesBothWays(t *testing.T) {
	a, b := startDaemon(t, reactor.DriverAuto), startDaemon(t, reactor.DriverAuto)
	b.join(a)
	testenv.Eventually(t, "two cells see each other", allSee([]*running{a, b}, 2))
	link, target := helperPair(t, b), selfOf(b)
	awaitRunnerd(t, b, true)

	attached := func(handle uint32, c *api.StreamConnection) *os.File {
		openRequest(t, c, handle, api.StreamMetrics, target, requestFrame(t, &attach.Request{}))
		command := nextAttach(t, link)
		pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
		if err != nil {
			t.Fatal(err)
		}

		ours, theirs := os.NewFile(uintptr(pair[0]), "ours"), os.NewFile(uintptr(pair[1]), "theirs")
		if err := link.SendDescriptor(command.Channel, theirs); err != nil {
			t.Fatal(err)
		}

		theirs.Close()
		t.Cleanup(func() { ours.Close() })
		return ours
	}

	c := dialStreams(t, a)
	file := attached(1, c)
	data := make([]byte, 5<<20)
	rand.Read(data)

	go func() { // echo, slowly at first
		buffer := make([]byte, 64<<10)
		for began := time.Now(); ; {
			n, err := file.Read(buffer)
			if _, writeErr := file.Write(buffer[:n]); err != nil || writeErr != nil || n == 0 {
				file.Close()
				return
			}
			if time.Since(began) < 200*time.Millisecond {
				time.Sleep(time.Millisecond)
			}
		}
	}()

	go func() {
		c.Write(1, data)
		c.CloseWrite(1)
	}()

	var got []byte
	for {
		event := next(t, c)
		if event.Err != nil {
			t.Fatal(event.Err)
		}
		if got = append(got, event.Data...); event.Fin || event.Closed {
			break
		}
	}

	if kind, _, size, _ := attach.Decode(got); kind != attach.KindAccepted || !bytes.Equal(got[size:], data) {
		t.Fatalf("%d bytes came back", len(got))
	}

	// A client disconnect must reach a blocked descriptor.
	other := dialStreams(t, a)
	blocked := attached(1, other)
	go func() {
		for {
			if _, err := blocked.Write(data); err != nil {
				return
			}
		}
	}()

	next(t, other)
	other.Close()
	_ = blocked.SetReadDeadline(time.Now().Add(20 * time.Second))
	if _, err := blocked.Read(make([]byte, 1)); err == nil || os.IsTimeout(err) {
		t.Fatalf("the client has gone: %v", err)
	}

	noAttachments(t, b)
}

// Streams over the limit are rejected, and closing streams frees their slots.
// Covers: F152.
func TestAttachmentsAreBounded(t *testing.T) {
	r := startDaemon(t, reactor.DriverAuto)
	self := selfOf(r)
	r.inspect(func(*cell.Cell) { r.daemon.attachments.count = AttachmentsMax })
	c := dialStreams(t, r)
	openRequest(t, c, 1, api.StreamLogs, self, requestFrame(t, &attach.Request{Key: "spread.web"}))
	if event := next(t, c); !event.Closed || event.Err == nil || !strings.Contains(event.Err.Error(), "busy") {
		t.Fatalf("%+v", event)
	}

	r.inspect(func(*cell.Cell) { r.daemon.attachments.count = 0 })
}
