package runnerd

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"colloid.net/internal/workload"
	"colloid.net/ipc/ring"
	"colloid.net/ipc/runnerpb"
)

// FuzzCommand sends arbitrary commands under a deny-all policy. Nothing may run, and the next session must work.
func FuzzCommand(f *testing.F) {
	spec := &workload.Spec{Runtime: workload.RuntimeProcess, Image: "/bin/x"}
	encoded, err := workload.Encode(spec)
	if err != nil {
		f.Fatal(err)
	}

	id := &runnerpb.InstanceID{KeyHash: 1, Digest: spec.InstanceDigest()}
	for _, command := range []*runnerpb.Command{
		{Body: &runnerpb.Command_Start{Start: &runnerpb.Start{Id: id, Key: "spread.x", Spec: encoded, Address: []byte{127, 0, 0, 1}}}},
		{Body: &runnerpb.Command_Start{Start: &runnerpb.Start{Id: id, Key: "spread.\x1b\n", Spec: []byte{1}}}},
		{Body: &runnerpb.Command_Start{Start: &runnerpb.Start{Id: id, Key: "spread.x", Spec: encoded, PrepareOnly: true}}},
		{Body: &runnerpb.Command_Start{Start: &runnerpb.Start{Id: id, Key: "spread.x", Spec: encoded, PrepareOnly: true,
			Environment: []string{"A=b"}}}},
		{Body: &runnerpb.Command_Start{Start: &runnerpb.Start{PrepareOnly: true}}},
		{Body: &runnerpb.Command_Stop{Stop: &runnerpb.Stop{Id: id}}},
		{Body: &runnerpb.Command_Host{Host: &runnerpb.Host{Address: []byte{1, 2, 3}}}},
		{Body: &runnerpb.Command_Attach{Attach: &runnerpb.Attach{Id: id, Channel: 5, What: &runnerpb.Attach_Usage{Usage: &runnerpb.Usage{}}}}},
		{Body: &runnerpb.Command_Attach{Attach: &runnerpb.Attach{Id: id, Channel: 5, What: &runnerpb.Attach_Logs{Logs: &runnerpb.Logs{}}}}},
		{Body: &runnerpb.Command_Attach{Attach: &runnerpb.Attach{Channel: 1, What: &runnerpb.Attach_Blob{Blob: &runnerpb.Blob{}}}}},
		{Body: &runnerpb.Command_NoBlob{NoBlob: &runnerpb.NoBlob{}}},
		{},
	} {
		raw, err := proto.Marshal(command)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(raw)
	}

	s, err := Open(Options{Directory: filepath.Join(f.TempDir(), "state"), PolicyFile: "/nowhere/policy"})
	if err != nil {
		f.Fatal(err)
	}
	f.Cleanup(s.Close)

	f.Fuzz(func(t *testing.T, raw []byte) {
		command := &runnerpb.Command{}
		malformed := (proto.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(raw, command) != nil
		if !malformed {
			command.Sequence = 1
			if raw, err = proto.Marshal(command); err != nil {
				t.Fatal(err)
			}
		}

		if len(raw) == 0 || len(raw) > ring.RecordMax {
			return
		}

		first := sessionOf(t, s)
		if !first.Send(raw) {
			t.Fatal("cannot send on the ring")
		}

		list, err := proto.Marshal(&runnerpb.Command{Sequence: 2, Body: &runnerpb.Command_List{List: &runnerpb.List{}}})
		if err != nil {
			t.Fatal(err)
		}

		first.Send(list)
		listed(t, first, 2)
		first.Close()
		listed(t, sessionOf(t, s), 0)

		s.do(func() {
			if n := s.prefetch.Len(); n > 1 {
				t.Errorf("%d preparations", n)
			}
			if len(s.instances) > deniedMax+1 {
				t.Errorf("%d instances", len(s.instances))
			}

			for id, i := range s.instances {
				if i.phase != phaseDenied || i.process.PID != 0 {
					t.Errorf("%v is %s, process %d", id, i.phase, i.process.PID)
				}
			}
		})
	})
}

// sessionOf connects a fake meshd.
func sessionOf(t *testing.T, s *Supervisor) *ring.Link {
	t.Helper()
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}

	var ends [2]*net.UnixConn
	for i, fd := range pair {
		file := os.NewFile(uintptr(fd), "session")
		conn, err := net.FileConn(file)
		file.Close()
		if err != nil {
			t.Fatal(err)
		}
		ends[i] = conn.(*net.UnixConn)
	}

	attached := make(chan error, 1)
	go func() { attached <- s.Attach(ends[0]) }()
	link, err := ring.Accept(ends[1])
	if err == nil {
		err = <-attached
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { link.Close() })
	go func() { link.WaitHangup(); link.Close() }()
	return link
}

// listed reads events until a listing after the given command is complete or the session closes.
func listed(t *testing.T, link *ring.Link, after uint64) {
	t.Helper()
	buffer := make([]byte, ring.RecordMax)
	for deadline := time.Now().Add(20 * time.Second); time.Now().Before(deadline); {
		n, ok, err := link.Receive(buffer)
		if err != nil {
			return
		}
		if !ok {
			link.Wait(10 * time.Millisecond)
			continue
		}

		event := &runnerpb.Event{}
		if err := proto.Unmarshal(buffer[:n], event); err != nil {
			t.Fatalf("an event that does not parse: %v", err)
		}
		if i := event.GetInstance(); i != nil && (len(i.Reason) > 1<<10 || strings.ContainsAny(i.Reason, "\n\x1b")) {
			t.Fatalf("the reason %q", i.Reason)
		}
		if event.GetListing() != nil && event.Acknowledged >= after {
			return
		}
	}

	t.Fatal("runnerd does not list its instances")
}
