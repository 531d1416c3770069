package blockd

import (
	"bytes"
	"errors"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"colloid.net/internal/helper"
	"colloid.net/internal/testenv"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/blockd/replica"
	"colloid.net/volumed/blockd/store"
	"colloid.net/volumed/holder"
)

// soleOwner is the only replica of a volume with an undo log, on real files. It implements replica.Disk.
type soleOwner struct {
	*mount
	t             *testing.T
	directory     string
	isFull        atomic.Bool
	refuses       atomic.Bool            // allocations fail, even if Measure reports free space
	isUnmounted   bool                   // the next holder has not mounted the file system
	taken         atomic.Int64           // the bytes of other files on its disk
	skipped       atomic.Int64           // nanoseconds by which its clock is ahead
	refusedTables atomic.Int64           // the writes to the table of extents that isFull has made fail
	badPage       *badPage               // may be nil
	onMeasure     atomic.Pointer[func()] // runs in the next measurement
	stop          func()
	idle          idleSnapshot // for the next start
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
	if hook := o.onMeasure.Swap(nil); hook != nil {
		(*hook)()
	}

	if o.isFull.Load() {
		return replica.DiskSpace{Total: 1 << 30, LosesFreedSpace: true}
	}
	return replica.DiskSpace{Total: 1 << 30, Room: 1<<30 - o.taken.Load(), Credit: 1 << 30}
}

// start plays a new process that serves the mount with the given ID.
func (o *soleOwner) start(id uint64) { mustSucceed(o.t, o.tryStart(id)) }

func (o *soleOwner) tryStart(id uint64) error {
	d := &Daemon{process: &helper.Process{}}
	d.policy.Store(&Policy{Delete: true})
	v := &volume{daemon: d, directory: o.directory, mounts: mountHistory{idle: o.idle}}
	v.changed.L = &v.mutex
	d.volumes = map[string]*volume{"": v}

	var err error
	v.files, err = openFiles(o.directory, os.O_RDWR)
	mustSucceed(o.t, err)

	files := o.badPage.in(v.files)
	if image, isWhole := files.Image.(joinedFile); isWhole {
		files.Image = refusingImage{image, o}
	}
	files.Extents = tableFile{files.Extents, o}
	clock := func() time.Duration { return now() + time.Duration(o.skipped.Load()) }
	v.do(func() {
		v.replica, err = replica.Open(replica.Config{Files: files, Now: clock, Send: v.send, Background: v.inBackground})
		if err == nil {
			v.space = replica.NewSpace(v.replica, o, func() {})
		}
	})
	if err != nil {
		v.close()
		return err
	}

	m := &mount{volume: v, orders: make(chan holder.Order, 1), report: holder.Report{Mount: id, Mounted: !o.isUnmounted},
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
	return nil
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

// session connects to the present process, as volumed does.
func (o *soleOwner) session() *holder.Session {
	client, server := net.Pipe()
	o.t.Cleanup(func() { client.Close() })

	s := &session{volume: o.volume, audit: func(string, error) {}}
	go s.serve(server)
	return &holder.Session{ReadWriteCloser: client, Mount: o.id()}
}

func (o *soleOwner) list() []holder.Snapshot {
	o.t.Helper()
	listing, err := o.session().List()
	mustSucceed(o.t, err)
	return listing.Snapshots
}

func (o *soleOwner) take() uint64 { return o.takeFor(volumepb.ReasonScheduled) }

func (o *soleOwner) takeFor(reason string) uint64 {
	o.t.Helper()
	taken, err := o.session().Take(holder.Snapshot{Reason: reason})
	mustSucceed(o.t, err)
	if taken.Serial == 0 {
		o.t.Fatal("the snapshot has no serial number")
	}
	return taken.ID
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

	view, err := o.volume.openView(0)
	mustSucceed(t, err)
	defer view.close()

	o.fill("yz")
	o.expect(view.Read, "x--")

	o.stop()
	o.expectExport(0, "yz-")
	o.expectExport(id, "abc")
	for name := range new(replicaFiles).byName() {
		if info, _ := os.Stat(filepath.Join(o.directory, name)); info.Size() > 1<<30 {
			t.Errorf("the file %s appears to have %d GiB", name, info.Size()>>30)
		}
	}
}

func TestSnapshotsGiveWayToWrites(t *testing.T) {
	testenv.Full(t)
	o := newSoleOwner(t)
	o.fill("a")
	protected := o.takeFor(volumepb.ReasonManual)
	o.fill("ab")
	o.take()

	o.isFull.Store(true)
	o.await("the disk to be full", func() bool { return o.volume.room.isKnown && o.volume.room.Capacity < 1<<30 })
	mustSucceed(t, o.Write(make([]byte, 512), extentSize))
	if waited := o.history.conditions().room.Blocked; waited > 0 {
		t.Errorf("the volume counts as blocked for %v, although no write waits", waited)
	}

	if left := o.list(); len(left) != 1 || left[0].ID != protected {
		t.Errorf("the snapshots %+v are left", left)
	}
}

// The image is synced only by a checkpoint, and the log cannot be read without one. After a power cut, the image alone can
// therefore have any part of the latest writes, such as half of a rollback.
func TestALoneReplicaSurvivesTheLossOfACheckpointFile(t *testing.T) {
	testenv.Full(t)
	for _, name := range []string{"checkpoint", "checkpoint-copy"} {
		o := newSoleOwner(t)
		o.fill("ab")
		id := o.take()
		o.fill("xy")
		mustSucceed(t, o.detach().RollBack(id, withUndo))
		o.await("the image", o.volume.replica.Rest.IsPossible)
		o.stop()

		files, err := openFiles(o.directory, os.O_RDWR)
		mustSucceed(t, err)
		mustSucceed(t, files.image.Write(bytes.Repeat([]byte("y"), extentSize), extentSize))
		files.close()
		mustSucceed(t, os.Remove(filepath.Join(o.directory, name)))

		o.start(3)
		o.expect(o.Read, "ab")
	}
}

func TestALoneReplicaNoticesAnErasedLog(t *testing.T) {
	testenv.Full(t)
	o := newSoleOwner(t)
	o.fill("ab")
	o.await("the image", o.volume.replica.Rest.IsPossible)
	o.stop()

	files, err := openFiles(o.directory, os.O_RDWR)
	mustSucceed(t, err)
	defer files.close()

	mustSucceed(t, files.log.Zero(0, logSize))
	if _, err := store.Inspect(files.store()); !errors.Is(err, store.ErrDamaged) {
		t.Errorf("got %v, want a damaged replica", err)
	}
}

func TestARescueWithoutACheckpointFindsTheHistory(t *testing.T) {
	testenv.Full(t)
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
	mustSucceed(t, errors.Join(files.checkpoint.Truncate(0), files.checkpointCopy.Truncate(0), files.log.Truncate(0)))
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

func TestNoFurtherViewOpensWhileIndexesTakeTooMuchMemory(t *testing.T) {
	o := newSoleOwner(t)
	o.fill("a")
	id := o.take()

	o.volume.daemon.indexBytes.Add(1 << 50)
	if _, err := o.session().Open(id); err == nil {
		t.Error("a further view has opened")
	}
	mustSucceed(t, o.detach().RollBack(id, withUndo))
}

// tableFile is a table of extents that needs space for every write.
type tableFile struct {
	store.File
	owner *soleOwner
}

func (f tableFile) Write(p []byte, offset int64) error {
	if f.owner.isFull.Load() {
		f.owner.refusedTables.Add(1)
		return syscall.ENOSPC
	}
	return f.File.Write(p, offset)
}

func TestACheckpointWaitsForSpaceAndAnIdleReplicaMakesNone(t *testing.T) {
	o := newSoleOwner(t)
	o.fill("ab")
	o.isFull.Store(true)
	o.await("several attempts", func() bool {
		o.skipped.Add(int64(time.Second))
		return o.refusedTables.Load() > 3
	})
	o.fill("xy")

	o.isFull.Store(false)
	o.quieten()
	o.expect(o.Read, "xy")

	path, end := filepath.Join(o.directory, "checkpoint"), o.skipped.Load()+int64(40*time.Second)
	before, _ := os.ReadFile(path)
	o.await("some idle time", func() bool { return o.skipped.Add(int64(time.Second)) > end })
	if after, _ := os.ReadFile(path); !bytes.Equal(before, after) {
		t.Error("an idle replica has made a checkpoint")
	}
}
