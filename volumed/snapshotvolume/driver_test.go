package snapshotvolume

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/helper"
	"colloid.net/internal/testenv"
	"colloid.net/ipc/fence"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/filereplica"
	"colloid.net/volumed/filesnapshot"
	"colloid.net/volumed/volume"
)

// fixture takes the daemon's place as the helper.Handler.
type fixture struct {
	*Driver
	dial volume.Dialer
	t    *testing.T
	stop func()
}

func start(t *testing.T, directory string) *fixture {
	f, p := &fixture{t: t}, &helper.Process{Directory: directory + "/volumed"}
	p.Policy.Path = directory + "/policy"
	f.must(p.Open())
	host := volume.NewHost(p, func(ctx context.Context, cell uint64, _ string) *os.File { return f.dial(ctx, cell, "") })
	d, err := Open(host)
	f.must(err)
	f.Driver = d
	host.OnChange(f.Tick)

	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	f.must(err)
	ours, theirs := os.NewFile(uintptr(pair[0]), ""), os.NewFile(uintptr(pair[1]), "")
	conn, err := net.FileConn(ours)
	f.must(err, ours.Close(), helper.Attach(p, f, conn.(*net.UnixConn)))

	f.stop = func() {
		theirs.Close()
		for connected := true; connected; time.Sleep(time.Millisecond) {
			p.Do(func() { connected = d.host.Session != nil })
		}
		d.Close()
		host.Close()
		p.Close()
		f.stop = func() {}
	}
	t.Cleanup(func() { f.stop() })
	return f
}

func (f *fixture) Connected(s *helper.Session) {
	f.host.Session = s
	f.Driver.Connected()
}

func (f *fixture) Disconnected(*helper.Session, error) { f.host.Session = nil }

func (f *fixture) Tick() {
	if f.host.Session != nil {
		f.Report(false)
	}
}

func (f *fixture) must(errs ...error) {
	f.t.Helper()
	if err := errors.Join(errs...); err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) handle(command *volumepb.Command) (err error) {
	f.host.Process.Do(func() { err = f.Handle(f.host.Session, command) })
	return err
}

func desire(group string, role volumepb.Role) *volumepb.Command {
	return &volumepb.Command{Body: &volumepb.Command_Desired{Desired: &volumepb.Desired{Group: group, Role: role,
		State: []byte("vote"), Lease: fence.Forever, Epoch: 1, Create: true, Request: uint64(role)}}}
}

// become gives db-0 a role and waits for a condition.
func (f *fixture) become(role volumepb.Role, condition func(*volumepb.Status) bool) {
	f.t.Helper()
	f.must(f.handle(desire("db-0", role)))
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(5 * time.Millisecond) {
		if status, _ := f.group("db-0").report(); condition(status) {
			return
		} else if time.Now().After(deadline) {
			f.t.Fatalf("%v: %v", role, status)
		}
	}
}

func (f *fixture) own() {
	f.become(volumepb.Role_ROLE_HOLD, func(s *volumepb.Status) bool { return string(s.State) == "vote" })
	f.become(volumepb.Role_ROLE_OWN, func(s *volumepb.Status) bool { return s.Open == 1 && s.Served != 0 })
}

func TestWriterWithoutShimBlocksSnapshotAndSeal(t *testing.T) {
	testenv.Full(t)
	directory := t.TempDir()
	f := start(t, directory)
	f.own()
	writer := exec.CommandContext(t.Context(), "sleep", "1000")
	hold, order, err := fence.Open(f.host.Process.Directory, "db-0", 0, 0)
	f.must(err, writer.Start())
	if _, _, err := fence.Open(f.host.Process.Directory, "db-0", writer.Process.Pid, order.Token+1); err == nil {
		t.Error("admitted an instance of another live directory")
	}

	shim, _, err := fence.Open(f.host.Process.Directory, "db-0", writer.Process.Pid, order.Token)
	f.must(err, hold.Close(), shim.Close())
	f.stop()

	f = start(t, directory)
	f.must(f.handle(desire("db-0", volumepb.Role_ROLE_SEAL)))
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()

	_, _, err = f.group("db-0").users.freeze(ctx, time.Second)
	if status, _ := f.group("db-0").report(); err == nil || status.Served != 0 {
		t.Fatalf("froze or sealed a volume with a running writer: %v, %v", err, status)
	}
	if _, _, err := fence.Open(f.host.Process.Directory, "db-0", 0, 0); err == nil {
		t.Error("admitted an instance while sealing")
	}

	writer.Process.Kill()
	writer.Wait()
	f.become(volumepb.Role_ROLE_SEAL, func(s *volumepb.Status) bool { return s.Served != 0 })
}

func TestPolicyKeepsExistingVolumesAndAdmitsNoNew(t *testing.T) {
	testenv.Full(t)
	for _, text := range []string{"volumes 1\ndelete false", "typo"} {
		directory := t.TempDir()
		f := start(t, directory)
		f.own()
		f.stop()
		f.must(os.WriteFile(directory+"/policy", []byte(text), 0o600))
		f = start(t, directory)
		f.own()
		if f.must(f.handle(desire("new-0", volumepb.Role_ROLE_HOLD))); f.group("new-0") != nil {
			t.Errorf("policy %q admitted a new volume", text)
		}

		f.become(volumepb.Role_ROLE_DELETE, func(s *volumepb.Status) bool { return s.Problem != "" && !s.Absent })
	}
}

func TestRestartsDoNotPostponeSnapshots(t *testing.T) {
	testenv.Full(t)
	directory := t.TempDir()
	f := start(t, directory)
	f.own()
	f.stop()
	time.Sleep(3 * time.Second)
	f.must(os.MkdirAll(fence.LiveDirectory(directory+"/volumed", "db-0")+"/data", 0o755))

	f = start(t, directory)
	g, command := f.group("db-0"), desire("db-0", volumepb.Role_ROLE_OWN)
	before := g.replica.Head()
	command.GetDesired().Request, command.GetDesired().EverySeconds = 0, 3
	f.must(f.handle(command))

	// The worker runs a job between its steps, so two jobs enclose a step in the new role.
	for range 2 {
		f.must(g.do(t.Context(), func(context.Context, *worker) error { return nil }))
	}

	if g.replica.Head() == before {
		t.Error("an overdue snapshot was not taken")
	}
}

func TestSlowSnapshotsBackOff(t *testing.T) {
	w := &worker{group: &group{}, want: &volumepb.Desired{EverySeconds: 60}, ctx: t.Context()}
	for _, want := range []time.Duration{1, 2, 4, 8, 16, 32, 60, 60} {
		w.record(filesnapshot.ErrSlow)
		if got := time.Until(w.retry).Round(time.Minute); got != want*time.Minute {
			t.Fatalf("the next attempt is in %v, want %v", got, want*time.Minute)
		}
	}
}

func TestLongPausesAreReportedBeforeSnapshotsFail(t *testing.T) {
	testenv.Full(t)
	const limit = 2 * time.Second
	f := start(t, t.TempDir())
	f.own()
	g := f.group("db-0")
	f.must(os.MkdirAll(fence.LiveDirectory(f.host.Process.Directory, "db-0")+"/data", 0o755))

	for i, step := range []struct {
		pause    time.Duration
		strained bool
	}{{limit * 6 / 10, false}, {limit * 6 / 10, true}} {
		freeze := func(ctx context.Context) (context.Context, func() error, error) {
			return ctx, func() error { time.Sleep(step.pause); return nil }, nil
		}
		f.must(os.WriteFile(fence.LiveDirectory(f.host.Process.Directory, "db-0")+"/data/file", []byte{byte(i)}, 0o644))

		f.must(g.do(t.Context(), func(ctx context.Context, w *worker) error {
			defer func(want *volumepb.Desired) { w.want = want }(w.want)
			w.want = &volumepb.Desired{FreezeMilliseconds: uint32(limit.Milliseconds())}
			return w.snapshot(ctx, freeze, volume.Scheduled)
		}))
		if status, _ := g.report(); status.Strained != step.strained {
			t.Errorf("snapshot %d: strained is %v", i, status.Strained)
		}
	}
}

// connectTo leads the streams that this host opens to the replica of another. Each request passes through before.
func (f *fixture) connectTo(source *filereplica.Replica, before func(*volumepb.Request)) {
	serve := func(file *os.File) {
		defer file.Close()

		conn := volumepb.NewConn(file)
		for q := (&volumepb.Request{}); conn.Receive(q) == nil; {
			before(q)
			reply, err := source.Serve(conn, q, func(release func()) { release() })
			if err != nil {
				return
			}
			reply.Done = true
			conn.Send(reply)
		}
	}

	f.dial = func(context.Context, uint64, string) *os.File {
		pair, _ := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
		go serve(os.NewFile(uintptr(pair[1]), ""))
		return os.NewFile(uintptr(pair[0]), "")
	}
}

func TestNewReplicaReportsItsHeadBeforeItCopiesHistory(t *testing.T) {
	owner, follower := start(t, t.TempDir()), start(t, t.TempDir())
	owner.own()
	source := owner.group("db-0")

	snapshot := func(content string) []byte {
		owner.must(os.MkdirAll(fence.LiveDirectory(owner.host.Process.Directory, "db-0")+"/data/"+content, 0o755))
		owner.must(source.do(t.Context(), func(ctx context.Context, w *worker) error {
			return w.snapshot(ctx, nil, filereplica.Purpose{Reason: volumepb.ReasonManual})
		}))
		return source.replica.Head().ID[:]
	}

	older, head := snapshot("older"), snapshot("head")

	follower.become(volumepb.Role_ROLE_HOLD, func(s *volumepb.Status) bool { return string(s.State) == "vote" })
	reported := make(chan []byte, 1)
	follower.connectTo(source.replica, func(q *volumepb.Request) {
		if bytes.Equal(q.Snapshot, older) {
			status, _ := follower.group("db-0").report()
			reported <- status.Head.GetId()
		}
	})

	command := desire("db-0", volumepb.Role_ROLE_FOLLOW)
	command.GetDesired().Target = head
	follower.must(follower.handle(command))
	select {
	case id := <-reported:
		if !bytes.Equal(id, head) {
			t.Errorf("the replica reported the head %x while it copied history, want %x", id, head)
		}
	case <-time.After(time.Minute):
		t.Error("the replica copied no history")
	}
}

// The guide says up to how many files snapshots on ext4 are practical. Up to there, the pause must not grow with the
// content of idle files, and status must warn when listing them takes too long.
func TestVolumeAtTheDocumentedFileLimit(t *testing.T) {
	testenv.Full(t)
	guide, err := os.ReadFile("../../docs/reference/snapshot-volumes.md")
	limit := regexp.MustCompile(`stay below about (\d+),000 files`).FindSubmatch(guide)
	if limit == nil {
		t.Fatalf("the guide gives no limit: %v", err)
	}

	thousands, _ := strconv.Atoi(string(limit[1]))
	f := start(t, t.TempDir())
	f.own()
	g, data := f.group("db-0"), fence.LiveDirectory(f.host.Process.Directory, "db-0")+"/data"

	f.must(g.do(t.Context(), func(ctx context.Context, w *worker) error {
		for n := range 1000 * thousands {
			directory := fmt.Sprint(data, "/", n/1000)
			if err := errors.Join(os.MkdirAll(directory, 0o755), os.WriteFile(fmt.Sprint(directory, "/", n), nil, 0o644)); err != nil {
				return err
			}
		}
		time.Sleep(1200 * time.Millisecond) // until their timestamps can be trusted
		return w.snapshot(ctx, nil, volume.Scheduled)
	}))

	copies := 0
	freeze := func(ctx context.Context) (context.Context, func() error, error) {
		return ctx, func() error {
			entries, _ := filepath.Glob(filepath.Dir(g.replica.Temporary()) + "/*/[0-9]*")
			copies = max(copies, len(entries))
			return nil
		}, nil
	}

	for n := range 2 {
		f.must(os.WriteFile(data+"/busy", []byte{byte(n)}, 0o644))
		f.must(g.do(t.Context(), func(ctx context.Context, w *worker) error {
			defer func(want *volumepb.Desired) { w.want = want }(w.want)
			w.want = &volumepb.Desired{FreezeMilliseconds: 20} // no machine lists the files in half of this
			return w.snapshot(ctx, freeze, volume.Scheduled)
		}))
	}

	if status, _ := g.report(); !status.Strained || copies > 10 {
		t.Errorf("strained is %v, and %d files were copied during a pause", status.Strained, copies)
	}
}

func TestVolumeIsAtRestOnlyAfterASnapshotWithoutUsers(t *testing.T) {
	testenv.Full(t)
	f := start(t, t.TempDir())
	f.own()
	g := f.group("db-0")
	hold, _, err := fence.Open(f.host.Process.Directory, "db-0", 0, 0)
	f.must(err, g.do(t.Context(), func(ctx context.Context, w *worker) error { return w.snapshot(ctx, nil, volume.Scheduled) }))
	if status, _ := g.report(); status.AtRest {
		t.Error("a volume with a user is at rest")
	}

	hold.Close()
	f.become(volumepb.Role_ROLE_SEAL, func(s *volumepb.Status) bool { return s.AtRest })
}

func TestEachStepOfADeletionMayFail(t *testing.T) {
	testenv.Full(t)
	directory := t.TempDir()
	testenv.MountDisk(t, directory)
	f := start(t, directory)
	f.own()

	groups := fence.GroupDirectory(f.host.Process.Directory, "")
	allowRename := testenv.Obstruct(t, groups)
	allowRemoval := testenv.Obstruct(t, groups+"/db-0/snapshots")
	f.become(volumepb.Role_ROLE_DELETE, func(s *volumepb.Status) bool { return s.Problem != "" })

	allowRename()
	testenv.Eventually(t, "a failed removal", func() bool { return f.host.Process.Cleanups.Err(0) != nil && f.group("db-0") == nil })
	f.own()

	allowRemoval()
	testenv.Eventually(t, "the removal", func() bool {
		entries, _ := os.ReadDir(groups)
		return len(entries) == 1
	})
}
