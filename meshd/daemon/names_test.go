package daemon

import (
	"context"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/ring"
	"colloid.net/ipc/runnerpb"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/daemon/helpers/runnerclient"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"
)

// fakeRunnerd acts as runnerd, passing loopback sockets in place of the bridge's.
type fakeRunnerd struct {
	t    *testing.T
	link *ring.Link
	at   netip.AddrPort
}

func (r *running) connectRunnerd(t *testing.T, generation uint64) *fakeRunnerd {
	t.Helper()
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}

	accepted := make(chan struct{})
	go func() {
		defer close(accepted)
		r.daemon.connect("runnerd", fileConn(t, pair[1]))
	}()

	link, err := ring.Create(fileConn(t, pair[0]))
	if err != nil {
		t.Fatal(err)
	}

	<-accepted
	f := &fakeRunnerd{t: t, link: link}
	t.Cleanup(func() { link.Close() })
	f.send(&runnerpb.Event{Body: &runnerpb.Event_Hello{Hello: &runnerpb.Hello{Protocol: runnerclient.Protocol, RunsOci: true}}})
	f.send(&runnerpb.Event{Body: &runnerpb.Event_Network{Network: &runnerpb.Network{Generation: generation,
		Ranges: []*runnerpb.Range{{Address: []byte{127, 0, 0, 0}, Bits: 8}}}}})
	return f
}

func (f *fakeRunnerd) send(event *runnerpb.Event) {
	f.t.Helper()
	record, err := proto.Marshal(event)
	if err != nil || !f.link.Send(record) {
		f.t.Fatalf("cannot send: %v", err)
	}
}

// serve passes a datagram socket when meshd asks for one.
func (f *fakeRunnerd) serve() {
	f.t.Helper()
	conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		f.t.Fatal(err)
	}
	defer conn.Close()

	f.at = conn.LocalAddr().(*net.UDPAddr).AddrPort()
	file, err := conn.File()
	if err != nil {
		f.t.Fatal(err)
	}
	defer file.Close()

	buffer := make([]byte, ring.RecordMax)
	for deadline := time.Now().Add(10 * time.Second); time.Now().Before(deadline); {
		n, ok, err := f.link.Receive(buffer)
		if err != nil {
			f.t.Fatal(err)
		}
		if !ok {
			f.link.Wait(10 * time.Millisecond)
			continue
		}

		command := new(runnerpb.Command)
		if err := proto.Unmarshal(buffer[:n], command); err != nil {
			f.t.Fatal(err)
		}

		attach := command.GetAttach()
		if wanted := attach.GetResolver(); wanted != nil && !wanted.Stream {
			if err := f.link.SendDescriptor(attach.Channel, file); err != nil {
				f.t.Fatal(err)
			}
			return
		}
	}

	f.t.Fatal("meshd did not request a socket")
}

func fileConn(t *testing.T, fd int) *net.UnixConn {
	t.Helper()
	file := os.NewFile(uintptr(fd), "pair")
	defer file.Close()
	conn, err := net.FileConn(file)
	if err != nil {
		t.Fatal(err)
	}
	return conn.(*net.UnixConn)
}

// lookup resolves a workload's name until it gets the expected answer.
func (f *fakeRunnerd) lookup(name, want string) {
	f.t.Helper()
	resolver := &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("udp", f.at.String())
	}}
	var got []netip.Addr
	var err error

	for deadline := time.Now().Add(10 * time.Second); time.Now().Before(deadline); time.Sleep(50 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		got, err = resolver.LookupNetIP(ctx, "ip4", name)
		cancel()
		if len(got) == 1 && got[0].Unmap().String() == want || want == "" && err != nil && err.(*net.DNSError).IsNotFound {
			return
		}
	}

	f.t.Fatalf("%s is %v (%v), want %q", name, got, err, want)
}

// Only ready instances resolve, and DNS keeps working while runnerd is down.
// Covers: F158.
func TestReadyContainersHaveNames(t *testing.T) {
	r := startDaemon(t, "auto")
	f := r.connectRunnerd(t, 1)
	f.serve()
	spec := &workload.Spec{Runtime: workload.RuntimeOCI, Replicas: 1, Image: "example.com/x", ImageDigest: [32]byte{1},
		Ports: []workload.Port{{Host: 8080, Container: 80}}}

	encoded, err := workload.Encode(spec)
	if err != nil {
		t.Fatal(err)
	}

	r.set("spread.web", spec)
	var hash uint64
	r.inspect(func(c *cell.Cell) { hash = c.Store().Hash([]byte("spread.web")) })
	instance := &runnerpb.Instance{Id: &runnerpb.InstanceID{KeyHash: hash, Digest: spec.InstanceDigest()}, Key: "spread.web",
		State: runnerpb.InstanceState_INSTANCE_STARTING, Spec: encoded, Address: []byte{10, 64, 0, 2}}
	report := func() {
		f.send(&runnerpb.Event{Body: &runnerpb.Event_Instance{Instance: instance}})
		f.send(&runnerpb.Event{Body: &runnerpb.Event_Listing{Listing: &runnerpb.Listing{Count: 1}}})
	}

	report()
	f.lookup("web.colloid", "")
	instance.State = runnerpb.InstanceState_INSTANCE_READY
	report()
	f.lookup("web.colloid", "10.64.0.2")
	f.link.Close()
	time.Sleep(namesKept)
	f.lookup("web.colloid", "10.64.0.2")
	again := r.connectRunnerd(t, 2)
	again.serve()
	again.send(&runnerpb.Event{Body: &runnerpb.Event_Instance{Instance: instance}})
	again.lookup("web.colloid", "10.64.0.2")
}
