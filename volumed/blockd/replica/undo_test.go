package replica

import (
	"cmp"
	"errors"
	"slices"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/volumed/blockd/store"
	"colloid.net/volumed/blockd/undo"
	"colloid.net/volumed/blockd/undo/undotest"
)

var simLayout = undo.Layout{BlockSize: 2 * sectorSize, ExtentSize: simExtentSize, HistoryStart: 12 << 20, HistoryEnd: 16 << 20,
	SnapshotsMax: 5}

// undoWorld is a world whose mounts go through an undo log. It plays blockd, and implements undo.Device.
type undoWorld struct {
	*world
	workload *undotest.Workload

	// The workload runs on the newest mount.
	owner  *cell
	mount  *mount
	device *Device
	term   uint64

	generation uint64
}

func newUndoWorld(seed uint64, counts map[string]int) *undoWorld {
	u := &undoWorld{world: newWorld(seed, false, counts)}
	u.workload = undotest.New(simLayout, undo.Range{Length: 8 * simExtentSize}, u.random, counts)
	u.undo = u
	return u
}

// serve takes the place of a mount's own requests.
func (u *undoWorld) serve(c *cell, m *mount) error {
	if err := m.device.Ready(); err != nil {
		return err
	}

	switch {
	case m != u.mount:
		if err := u.claim(c, m); err != nil {
			return err
		}
		u.workload.PowerCut()
		u.workload.Attach(u, c.replica.store.State.Rescued)
	case m.device == u.device:
	case u.random.IntN(2) == 0:
		u.counts["restarts beneath a mount"]++
		u.workload.Attach(u, c.replica.store.State.Rescued)
	default:
		u.counts["reopened replicas"]++
	}

	u.device = m.device
	for range 60 {
		u.workload.Step()
	}
	if err := u.workload.Err(); err != nil {
		u.failf("%v", err)
	}
	return nil
}

// claim succeeds once a mount is known to be the newest; see firstRead.
func (u *undoWorld) claim(c *cell, m *mount) error {
	ticket, err := m.device.Flush()
	if err == nil {
		err = m.device.Flushed(ticket)
	}
	if err != nil {
		return err
	}

	term := c.replica.Status().Term
	if m.term != 0 || term < u.term {
		return ErrDeposed
	}

	m.term = term
	u.owner, u.mount, u.term = c, m, term
	return nil
}

// do waits before each attempt, so any fault can strike between two operations.
func (u *undoWorld) do(request func(*Device) error) error {
	for {
		u.workload.Yield()
		if err := request(u.device); err != ErrWait && err != ErrDeposed {
			return err
		}
	}
}

func (u *undoWorld) Read(p []byte, offset int64) error {
	var noticed time.Duration
	return u.do(func(d *Device) error {
		reading, err := d.BeginRead(p, offset)
		if err != nil {
			return err
		}

		u.owner.disk.unlocked(reading.Run)
		u.workload.Stall()
		if d != u.device {
			return ErrWait
		}

		err = d.FinishRead(reading)
		if err != ErrRepairing && err != ErrLost {
			return err
		}

		noticed = cmp.Or(noticed, u.now)
		if err == ErrRepairing && u.now-noticed < 300*time.Millisecond {
			return ErrWait
		}
		return &undo.DamageError{Sectors: reading.Bad, IsPermanent: err == ErrLost}
	})
}

func (u *undoWorld) Write(p []byte, offset int64) error {
	return u.do(func(d *Device) error { return d.TryWrite(p, offset) })
}

func (u *undoWorld) Zero(offset, length int64) error {
	return u.do(func(d *Device) error { return d.Zero(offset, length) })
}

func (u *undoWorld) Flush() error {
	var ticket uint64
	u.do(func(d *Device) (err error) {
		ticket, err = d.Flush()
		return err
	})
	return u.do(func(d *Device) error { return d.Flushed(ticket) })
}

func (u *undoWorld) NextData(offset int64) (next int64, err error) {
	err = u.do(func(d *Device) (err error) {
		next, err = d.NextData(offset)
		return err
	})
	return next, err
}

func (u *undoWorld) Size() (int64, error) { return u.device.replica.store.State.Size, nil }
func (u *undoWorld) Prefetch(_, _ int64)  {}

// restartOwner ends the owner's process, and lets it return before another replica is elected.
func (u *undoWorld) restartOwner() {
	if c := u.owner; c != nil {
		c.stop(false)
		c.start()
	}
}

func (u *undoWorld) fillDisks() {
	for _, c := range u.cells {
		disk := c.disk
		size := int64(len(disk.allocated)+u.random.IntN(3)) * simExtentSize
		disk.host = &simHost{size: size, disks: []*simDisk{disk}, counts: u.counts}
		u.after(u.upTo(10*time.Second), func() { disk.host = nil })
	}
}

// loseSectors damages the same sectors on all replicas. It spares the second copies of the root and the used bitmap.
func (u *undoWorld) loseSectors() {
	leader := u.leader()
	if leader == nil {
		return
	}

	u.workload.HasDamage = true
	s := leader.replica.store
	for extent := s.NextAllocated(0); extent >= 0; extent = s.NextAllocated(extent + 1) {
		inHistory := extent - simLayout.HistoryStart/simExtentSize
		if inHistory == 1 || inHistory == 3 || u.random.IntN(8) > 0 {
			continue
		}

		offset := extent*simExtentSize + u.random.Int64N(simExtentSize)
		for _, c := range u.cells {
			c.rotten = true
			c.disk.image().flip(offset)
		}
	}
}

func (u *undoWorld) guess() Guess {
	identity := store.Identity{Volume: 1, LogSize: simLogSize, ExtentSize: simExtentSize}
	return Guess{Identity: identity, Size: simSectors * sectorSize, Layout: simLayout, HasHistory: true}
}

// rescue continues from one replica, which is catching up or has lost a part of its files, and destroys the others.
func (u *undoWorld) rescue() {
	survivor := u.wanted[u.random.IntN(len(u.wanted))]
	for _, c := range u.wanted {
		if c.replica != nil && c.replica.copy != nil {
			survivor = c
		}
	}

	survivor.stop(true)
	disk := survivor.disk.clone()
	switch u.random.IntN(3) {
	case 0:
		disk.checkpoint().truncate(0)
	case 1:
		for range 20 {
			disk.log().flip(u.random.Int64N(simLogSize/simPageSize)*simPageSize + 20)
		}
	}

	u.generation++
	self := store.Member{Replica: u.random.Uint64() >> 1, Cell: uint64(survivor.number), Voter: true}
	err := Rescue(disk.Files(), u.guess(), self, u.generation)
	if errors.Is(err, ErrIncomplete) {
		return
	}

	// blockd writes the log anew.
	disk.log().truncate(0)
	rescued, _, openErr := openClosed(disk.Files(), u.guess())
	if err := errors.Join(err, openErr); err != nil {
		u.failf("rescue: %v", err)
		return
	}

	for _, c := range u.cells {
		c.wipe()
		c.rotten = true
	}

	survivor.id, survivor.disk = self.Replica, disk
	u.term = 0
	u.counts["rescues"]++
	u.workload.HasDamage = true // the log no longer repairs what the power cut has torn
	u.workload.Rescue(rescued.Read)
}

// checkClosedOwner checks what an export would find on the owner.
func (u *undoWorld) checkClosedOwner() {
	c := u.owner
	if c.mount != u.mount || c.disk.failsReads {
		return
	}

	c.stop(false)
	c.mount = nil
	u.workload.PowerCut()
	device, remains, err := openClosed(c.disk.Files(), u.guess())
	if err != nil {
		u.failf("open a closed replica: %v", err)
		return
	}

	if log, _, _ := device.openLog(&remains, simLayout); !log.State().Intent.IsPending() {
		u.counts["closed replicas"]++
		u.workload.CheckCopy(device)
	}
}

func (u *undoWorld) run(faults ...func()) error {
	defer u.workload.Stop()

	faults = append(faults, u.restartOwner, u.fillDisks, u.heal, u.injectFault, u.injectFault, u.injectFault)
	for range 20 {
		u.runFor(u.upTo(8 * time.Second))
		faults[u.random.IntN(len(faults))]()
	}

	u.endFaults()
	writes := u.counts["writes"]
	u.await("further writes", func() bool { return u.counts["writes"] > writes+50 || u.workload.IsStuck() })
	if u.failure != nil || u.workload.IsStuck() {
		return u.failure
	}

	u.checkClosedOwner()
	u.await("the workload to end", func() bool { return u.workload.End() || u.workload.IsStuck() })
	if u.failure != nil || u.workload.IsStuck() {
		return u.failure
	}

	// Only the copies of the root and of the used bitmap are left.
	if allocated := u.device.replica.store.Allocated(); allocated > 4*simExtentSize {
		u.failf("without data or snapshots, the volume takes %d extents", allocated/simExtentSize)
	}
	return cmp.Or(u.failure, u.workload.Err())
}

func TestSnapshotsSurviveWhatFlushesSurvive(t *testing.T) {
	seeds := uint64(testenv.Seeds(12))
	if testenv.IsSoak() {
		seeds = 600
	}
	seeds = cmp.Or(*seedCount, seeds)

	counts := map[string]int{}
	for seed := *firstSeed; seed < *firstSeed+seeds; seed++ {
		u := newUndoWorld(seed, counts)
		damage := [][]func(){{u.rescue}, nil, {u.loseSectors}}[seed%3]
		u.noScrubs = damage != nil
		if seed%4 == 0 {
			u.becomePair(seed / 4 % 2)
		}
		if err := u.run(damage...); err != nil {
			t.Fatalf("-seed %d: %v", seed, err)
		}
	}

	t.Log(counts)
	for _, name := range []string{"rescues", "untrusted snapshots", "unreadable sectors", "refusals for lack of space", "rollbacks",
		"moved packs", "differences", "restarts beneath a mount", "reopened replicas", "copied extents", "closed replicas"} {
		if counts[name] == 0 && seeds >= 12 {
			t.Errorf("the runs had no %s", name)
		}
	}
}

func TestAVolumeInUseGetsNoHistory(t *testing.T) {
	w := newQuietWorld()
	w.leader().replica.AddHistory(simLayout.HistoryEnd)
	w.runFor(time.Second)
	if w.failure != nil || w.leader().replica.store.State.HasHistory() {
		t.Fatalf("the volume has got a history; %v", w.failure)
	}
}

func TestASetOfExtentsSkipsTheGapBelowTheHistory(t *testing.T) {
	var set extentSet
	want := []int64{0, 4095, 4096, 1 << 23, 1<<23 + 9}
	for _, extent := range append(want, 77) {
		set.add(extent)
	}
	set.remove(77)

	raw, _ := (&Message{Reply: &CopyReply{Changed: set}}).Append(nil)
	m, err := DecodeMessage(raw)
	if err != nil || len(raw) > 8192 {
		t.Fatalf("the plan has %d bytes; %v", len(raw), err)
	}

	set = m.Reply.Changed
	if got := slices.Collect(set.from(1)); !slices.Equal(got, want[1:]) || set.count() != 5 || set.end() <= slices.Max(want) {
		t.Errorf("the set has %v, counts %d and ends at %d", got, set.count(), set.end())
	}
}
