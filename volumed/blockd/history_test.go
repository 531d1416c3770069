package blockd

import (
	"bytes"
	"errors"
	"math"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"colloid.net/volumed/blockd/replica"
	"colloid.net/volumed/blockd/store"
	"colloid.net/volumed/blockd/undo"
	"colloid.net/volumed/holder"
)

// soleOwner is the only replica of a volume with an undo log, on real files. It implements replica.Disk.
type soleOwner struct {
	*mount
	t         *testing.T
	directory string
	isFull    atomic.Bool
	stop      func()
}

func newSoleOwner(t *testing.T) *soleOwner {
	o := &soleOwner{t: t, directory: t.TempDir()}
	files, err := openFiles(o.directory, os.O_RDWR|os.O_CREATE)
	mustSucceed(t, err)

	state := store.State{Index: 1, Term: 1, Size: 8 * extentSize, HistoryEnd: store.SizeMax, Formatted: true,
		Members: []store.Member{{Replica: 1, Voter: true}}}
	mustSucceed(t, store.Create(files.store(), store.Identity{Replica: 1, LogSize: logSize, ExtentSize: extentSize}, state))
	files.close()

	o.start(1)
	t.Cleanup(func() { o.stop() })
	return o
}

func (o *soleOwner) Measure(int64, bool) replica.DiskSpace {
	if o.isFull.Load() {
		return replica.DiskSpace{Total: 1 << 30, Credit: -1 << 30}
	}
	return replica.DiskSpace{Total: 1 << 30, Room: 1 << 30, Credit: 1 << 30}
}

// start plays a new process that serves the mount with the given ID.
func (o *soleOwner) start(id uint64) {
	d := &Daemon{}
	d.policy.Store(&Policy{Delete: true})
	v := &volume{daemon: d}
	v.changed.L = &v.mutex
	d.volumes = map[string]*volume{"": v}

	var err error
	v.files, err = openFiles(o.directory, os.O_RDWR)
	mustSucceed(o.t, err)
	v.do(func() {
		v.replica, err = replica.Open(replica.Config{Files: v.files.store(), Now: now, Send: v.send, Background: v.inBackground})
		mustSucceed(o.t, err)
		v.space = replica.NewSpace(v.replica, o, func() {})
	})

	m := &mount{volume: v, orders: make(chan holder.Order, 1), report: holder.Report{Mount: id, Mounted: true},
		stage: make([]byte, replica.StageSize(logSize))}
	if o.mount != nil && o.report.Mount == id {
		m.stage = o.stage
	}
	m.begin()
	o.mount = m

	var isStopped atomic.Bool
	var ticker sync.WaitGroup
	ticker.Go(func() {
		for ; !isStopped.Load(); time.Sleep(10 * time.Millisecond) {
			v.do(func() { v.step(true) })
		}
	})

	o.stop = sync.OnceFunc(func() {
		m.abort()
		m.history.close()
		isStopped.Store(true)
		ticker.Wait()
		v.close()
	})
}

func (o *soleOwner) await(what string, isDone func() bool) {
	o.t.Helper()
	var done bool
	for start := time.Now(); !done; time.Sleep(10 * time.Millisecond) {
		if time.Since(start) > time.Minute {
			o.t.Fatal("timed out waiting for", what)
		}
		o.volume.do(func() { done = isDone() })
	}
}

func (o *soleOwner) ask(request holder.SnapshotRequest) []holder.Snapshot {
	o.t.Helper()
	reply := o.volume.daemon.answerSnapshots("", request)
	if reply.Problem != "" {
		o.t.Fatal(reply.Problem)
	}
	return reply.Snapshots
}

func (o *soleOwner) take() uint64 {
	return o.ask(holder.SnapshotRequest{Action: holder.TakeSnapshot})[0].ID
}

// fill gives the first extents one letter each. It discards those with a dash.
func (o *soleOwner) fill(letters string) {
	for i, letter := range []byte(letters) {
		if offset := int64(i) * extentSize; letter == '-' {
			mustSucceed(o.t, o.Zero(offset, extentSize))
		} else {
			mustSucceed(o.t, o.Write(bytes.Repeat([]byte{letter}, extentSize), offset))
		}
	}
	mustSucceed(o.t, o.Flush())
}

func (o *soleOwner) expect(read func([]byte, int64) error, letters string) {
	o.t.Helper()
	data := make([]byte, extentSize)
	for i, letter := range bytes.ReplaceAll([]byte(letters), []byte("-"), []byte{0}) {
		mustSucceed(o.t, read(data, int64(i)*extentSize))
		if bytes.Count(data, []byte{letter}) != extentSize {
			o.t.Fatalf("extent %d has %q to %q, want %q", i, data[0], data[extentSize-1], letter)
		}
	}
}

func (o *soleOwner) expectExport(snapshot uint64, letters string) {
	o.t.Helper()
	path := filepath.Join(o.t.TempDir(), "export")
	mustSucceed(o.t, Export(o.directory, path, snapshot))

	exported, err := os.Open(path)
	mustSucceed(o.t, err)
	defer exported.Close()
	o.expect(file{exported}.Read, letters)
}

func TestViewsAndExportsHideWhatOnlySnapshotsKeep(t *testing.T) {
	o := newSoleOwner(t)
	o.fill("abc")
	id := o.take()
	o.fill("x-c")
	mustSucceed(t, o.Zero(2*extentSize, extentSize))

	scratch, err := openScratch(o.directory)
	mustSucceed(t, err)
	defer scratch.Close()

	view := &viewMount{volume: o.volume}
	mustSucceed(t, view.open(scratch, holder.Report{}))
	o.fill("yz")
	o.expect(view.Read, "x--")
	o.volume.do(func() {
		if versions := view.replica.ViewVersions(math.MaxUint64); versions[1] != 0 || versions[2] != 0 {
			t.Errorf("discarded extents have the versions of their old data: %v", versions)
		}
	})

	o.stop()
	o.expectExport(0, "yz-")
	o.expectExport(id, "abc")
	for name := range new(replicaFiles).byName() {
		if info, _ := os.Stat(filepath.Join(o.directory, name)); info.Size() > 1<<30 {
			t.Errorf("the file %s appears to have %d GiB", name, info.Size()>>30)
		}
	}
}

func TestARollbackNeverRunsBeneathTheMountThatItReplaces(t *testing.T) {
	o := newSoleOwner(t)
	o.fill("ab")
	id := o.take()
	o.fill("x-z")

	// The process dies before it can abort the mount.
	mustSucceed(t, o.history.log.BeginRollback(undo.Intent{Target: id, Mount: 1}, &undo.Snapshot{ID: 7}))
	o.stop()
	o.expectExport(0, "ab-")

	o.start(1)
	if err := o.Read(make([]byte, 512), 0); !errors.Is(err, errAborted) {
		t.Fatalf("the old mount reads with the result %v", err)
	}

	o.stop()
	o.start(2)
	o.expect(o.Read, "ab-")

	o.await("the room", func() bool { return o.volume.room.isKnown })
	o.ask(holder.SnapshotRequest{Action: holder.RollBack, ID: 7})
	o.stop()
	o.start(3)
	o.expect(o.Read, "x-z")
}

func TestSnapshotsGiveWayToWrites(t *testing.T) {
	o := newSoleOwner(t)
	o.fill("a")
	protected := o.ask(holder.SnapshotRequest{Action: holder.TakeSnapshot, IsProtected: true})[0].ID
	o.fill("ab")
	o.take()

	o.isFull.Store(true)
	o.await("the disk to be full", func() bool { return o.volume.room.isKnown && o.volume.room.Capacity < 1<<30 })
	mustSucceed(t, o.Write(make([]byte, 512), extentSize))
	if waited := o.history.blocked(); waited > 0 {
		t.Errorf("the volume counts as blocked for %v, although no write waits", waited)
	}

	if left := o.ask(holder.SnapshotRequest{Action: holder.ListSnapshots}); len(left) != 1 || left[0].ID != protected {
		t.Errorf("the snapshots %+v are left", left)
	}
}

func TestARescueWithoutACheckpointFindsTheHistory(t *testing.T) {
	o := newSoleOwner(t)
	o.fill("ab")
	id := o.take()
	o.fill("xy")
	o.await("the image", o.volume.replica.Rest.IsPossible)
	o.stop()

	files, err := openFiles(o.directory, os.O_RDWR)
	mustSucceed(t, err)
	guess := files.guess()
	guess.Size = 8 * extentSize // there is no ext4
	mustSucceed(t, errors.Join(files.checkpoint.Truncate(0), files.log.Truncate(0)))
	mustSucceed(t, replica.Rescue(files.store(), guess, store.Member{Replica: 2, Voter: true}, 1))
	files.close()

	o.start(3)
	o.expect(o.Read, "xy")
	reader, err := o.history.log.OpenReader(id)
	mustSucceed(t, err)
	o.expect(reader.Read, "ab")

	o.stop()
	if listed, err := InspectSnapshots(o.directory); len(listed) != 1 || !listed[0].IsUntrusted {
		t.Errorf("the snapshots are %+v, %v", listed, err)
	}
	if Export(o.directory, filepath.Join(t.TempDir(), "export"), id) == nil {
		t.Error("the export of an untrusted snapshot gives no warning")
	}
}
