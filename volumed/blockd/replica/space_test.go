package replica

import (
	"cmp"
	"slices"
	"syscall"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/volumed/blockd/store"
)

const (
	simPlenty = 1 << 30
	// simOverdraft is the space between the end of the room and that of the credit, and simReserve that of a reserve.
	simOverdraft = 8 * simExtentSize
	simReserve   = quietOffset
	// simBlockedMax takes the place of the minute after which blockd aborts a mount.
	simBlockedMax = 5 * time.Second
)

// simHost is a disk that several volumes share with an outsider.
type simHost struct {
	size, outsider int64 // without the reserve
	disks          []*simDisk
	borrower       *simDisk
	counts         map[string]int
}

// free returns the free bytes. It is negative while a part of the reserve is in use.
func (h *simHost) free() int64 {
	free := h.size - h.outsider
	for _, d := range h.disks {
		free -= int64(len(d.allocated)) * simExtentSize
	}
	return free
}

func (h *simHost) fill() { h.outsider += max(0, h.free()) }

func (d *simDisk) Measure(_ int64, borrow bool) DiskSpace {
	d.checkUnlocked()
	h := d.host
	if h == nil {
		return DiskSpace{Total: simPlenty, Room: simPlenty, Credit: simPlenty}
	}

	space := DiskSpace{Total: h.size, Room: h.free() - simOverdraft, Reserve: min(simReserve, h.free()+simReserve)}
	space.Credit = max(0, h.free())
	space.Rivals = len(h.disks) - 1
	if borrow && (h.borrower == nil || h.borrower == d) {
		h.counts["uses of the reserve"]++
		h.borrower = d
		space.Credit = h.free() + simReserve
		space.Rivals = 0
	} else if h.borrower == d {
		h.borrower = nil
	}
	return space
}

func (f *simFile) Allocate(offset, length int64) error {
	d := f.disk
	if d.refusesSpace() {
		return syscall.ENOSPC
	}
	if h := d.host; h != nil && !d.allocated[offset/simExtentSize] {
		free := h.free()
		if h.borrower == d {
			free += simReserve
		}
		if free < length {
			h.counts["refused allocations"]++
			return syscall.ENOSPC
		}
	}

	d.allocated[offset/simExtentSize] = true
	return f.Zero(offset, length)
}

func (f *simFile) Punch(offset, length int64) error {
	if err := f.Zero(offset, length); err != nil {
		return err
	}
	for at := offset; f == f.disk.image() && at < offset+length; at += simExtentSize {
		delete(f.disk.allocated, at/simExtentSize)
	}
	return nil
}

func (d *simDisk) refusesSpace() bool { return d.refusal != nil && d.refusal() }

// refuseSpace lets an outsider take some or all of the space that a disk has offered. The process may restart meanwhile.
func (w *world) refuseSpace(c *cell) {
	disk := c.disk
	share := []float64{0.02, 0.3, 1}[w.random.IntN(3)]
	disk.refusal = func() bool { return w.random.Float64() < share }

	duration := w.upTo(20*time.Second) + time.Second
	w.after(duration, func() { disk.refusal = nil })
	if w.random.IntN(3) > 0 {
		w.after(w.upTo(duration/2), func() { c.stop(w.random.IntN(2) == 0) })
	}
}

// maintainSpace plays the part of blockd.
func (c *cell) maintainSpace() {
	c.space.Maintain(c.mount == nil || c.mount.term == 0)
	if c.space.IsStarved() {
		c.counts["starved replicas"]++
	}
	if room, _ := c.space.Room(); room.Blocked > simBlockedMax && c.mount != nil && c.mount.term != 0 {
		c.counts["aborted mounts"]++
		c.unmount()
		c.space.Maintain(true)
	}
}

// site is several volumes on the same three hosts. Each volume is a world, and their clocks advance together.
type site struct {
	worlds []*world
	hosts  []*simHost
}

func newSite(seed uint64, volumes int, hostSize int64, counts map[string]int) *site {
	s := &site{}
	for range 3 {
		s.hosts = append(s.hosts, &simHost{size: hostSize, counts: counts})
	}

	for i := range uint64(volumes) {
		w := newWorld(seed*uint64(volumes)+i, false, counts)
		w.fixedMembers = true
		for number, h := range s.hosts {
			w.cells[number].disk.host = h
			h.disks = append(h.disks, w.cells[number].disk)
		}
		s.worlds = append(s.worlds, w)
	}

	return s
}

func (s *site) runFor(duration time.Duration) {
	const step = 20 * time.Millisecond
	for range duration / step {
		for _, w := range s.worlds {
			w.runFor(step)
		}

		// The use of the reserve ends with the borrower's process.
		for _, w := range s.worlds {
			for _, c := range w.cells[:3] {
				if h := c.disk.host; h.borrower == c.disk && c.replica == nil && c.random.IntN(500) == 0 {
					h.borrower = nil
				}
			}
		}
	}
}

func (s *site) await(t *testing.T, what string, done func() bool) {
	t.Helper()
	for range 2 * time.Minute / (100 * time.Millisecond) {
		for _, w := range s.worlds {
			if w.failure != nil {
				t.Fatalf("while waiting for %s: %v", what, w.failure)
			}
		}
		if done() {
			return
		}
		s.runFor(100 * time.Millisecond)
	}

	for _, w := range s.worlds {
		t.Log(w.describe())
	}
	t.Fatalf("timed out waiting for %s", what)
}

// deleteEverything discards the whole device of a volume whose workload is stopped, and waits until that is flushed.
func (s *site) deleteEverything(t *testing.T, w *world) {
	t.Helper()
	var flushing *mount
	var ticket uint64
	s.await(t, "a deletion", func() bool {
		c := w.leader()
		if c == nil || c.mount == nil || c.mount.device == nil || c.mount.term == 0 {
			return false
		}

		m := c.mount
		if m == flushing {
			return m.device.Flushed(ticket) == nil
		}
		if m.device.Zero(0, quietOffset) != nil {
			return false
		}

		m.writes = append(m.writes, write{count: simSectors})
		m.current = contents{}
		if next, err := m.device.Flush(); err == nil {
			flushing, ticket = m, next
		}
		return false
	})
}

func (w *world) takesNoSpace() bool {
	return w.settled() && !slices.ContainsFunc(w.wanted, func(c *cell) bool { return len(c.disk.allocated) > 0 })
}

// Three volumes that do not all fit share their hosts with an outsider, and suffer the other faults. At the end the
// outsider keeps every free byte, and an operator must still be able to delete the data.
func TestVolumesShareDisksThatFillUp(t *testing.T) {
	testenv.Full(t)
	seeds := uint64(6)
	if testenv.IsSoak() {
		seeds = 300
	}

	counts := map[string]int{}
	for i := range cmp.Or(*seedCount, seeds) {
		t.Log("-seed", *firstSeed+i)
		s := newSite(*firstSeed+i, 3, 2*quietOffset, counts)
		random := s.worlds[0].random
		for range 30 {
			s.runFor(s.worlds[0].upTo(4 * time.Second))
			s.worlds[random.IntN(len(s.worlds))].injectFault()
			if h := s.hosts[random.IntN(len(s.hosts))]; random.IntN(2) == 0 {
				h.fill()
			} else {
				h.outsider = 0
			}
		}

		for _, h := range s.hosts {
			h.fill()
		}
		for _, w := range s.worlds {
			w.endFaults()
			w.isIdle = true
			for _, c := range w.cells {
				c.stop(true)
			}
		}

		for _, w := range s.worlds {
			s.deleteEverything(t, w)
		}
		for _, w := range s.worlds {
			s.await(t, "the space to return on all replicas", w.takesNoSpace)
		}

		for _, h := range s.hosts {
			h.size = simPlenty
		}
		for _, w := range s.worlds {
			w.isIdle = false
			w.awaitRecovery()
			w.awaitCleanScrub()
			s.await(t, "the end", func() bool { return true })
		}
	}

	t.Log(counts)
	for _, name := range []string{"starved replicas", "aborted mounts", "uses of the reserve", "discards in plans"} {
		if counts[name] == 0 && *seedCount == 0 {
			t.Errorf("the runs had no %s", name)
		}
	}
	if counts["repair replies"] > 0 {
		t.Error("sound disks have needed repairs")
	}
}

// newCalmSite returns one volume that only grows, on hosts with the given number of extents.
func newCalmSite(extents ...int64) (*site, *world) {
	s := newSite(0, 1, 0, map[string]int{})
	w := s.worlds[0]
	w.calm = true
	w.isIdle = true
	for i, h := range s.hosts {
		h.size = extents[i] * simExtentSize
	}

	w.await("a mount", func() bool { return w.settled() && len(w.mounts) > 0 })
	w.runFor(idleAskInterval)
	return s, w
}

// writeExtents writes to as many extents as the volume admits within a while, and returns their number.
func (w *world) writeExtents() (count int64) {
	device := w.leader().mount.device
	for range 200 {
		for count < quietOffset/simExtentSize && device.Write(sectorOf("data"), count*simExtentSize) == nil {
			count++
		}
		w.runFor(10 * time.Millisecond)
	}
	return count
}

func TestAWriteNeedsTheCreditOfTheOwnerAndAMajority(t *testing.T) {
	for name, test := range map[string]struct {
		extents  []int64 // of each host; the first is the owner's
		down     bool    // the third host
		admitted int64
		cell     uint64
	}{
		"one small follower":     {[]int64{40, 30, 10}, false, 30, 1},
		"two small followers":    {[]int64{40, 10, 20}, false, 20, 2},
		"a small owner":          {[]int64{10, 40, 40}, false, 10, 0},
		"one small and one down": {[]int64{40, 10, 40}, true, 10, 1},
	} {
		_, w := newCalmSite(test.extents...)
		if test.down {
			w.cells[2].offUntil = time.Hour
			w.cells[2].stop(true)
			w.runFor(2 * promiseTime)
		}

		admitted := w.writeExtents()
		owner := w.leader()
		room, _ := owner.space.Room()
		if admitted != test.admitted || room.Cell != test.cell || room.Blocked == 0 || room.Capacity != 0 {
			t.Errorf("%s: %d extents were admitted, and the room is %+v", name, admitted, room)
		}
		if err := owner.mount.device.Write(sectorOf("an overwrite"), sectorSize); err != nil || owner.space.IsStarved() {
			t.Errorf("%s: an overwrite returns %v, and the owner is starved: %t", name, err, owner.space.IsStarved())
		}
	}
}

func TestAStarvedFollowerWaitsAndReturnsWithADeletion(t *testing.T) {
	s, w := newCalmSite(100, 100, 10)
	small := w.cells[2]
	w.writeExtents()
	w.runFor(2 * checkpointTimeout)
	if status := small.replica.Status(); !small.space.IsStarved() || status.Stalled || s.hosts[2].free() < 0 {
		t.Fatalf("the follower has %d free bytes, and the status %+v", s.hosts[2].free(), status)
	}

	s.deleteEverything(t, w)
	s.await(t, "the space to return", w.takesNoSpace)
}

// An outsider takes the space for which the replicas have granted credit.
func TestTheReserveIsLentOnlyOnceTheWorkloadIsGone(t *testing.T) {
	s, w := newCalmSite(100, 100, 100)
	for _, h := range s.hosts {
		h.fill()
	}

	owner := w.leader()
	m := owner.mount
	m.writes = append(m.writes, write{count: 1})
	if err := m.device.Write(make([]byte, sectorSize), 0); err != nil {
		t.Fatal(err)
	}

	s.runFor(simBlockedMax)
	if !owner.space.IsStarved() || s.hosts[0].counts["uses of the reserve"] > 0 {
		t.Fatalf("the owner is starved: %t; the counts are %v", owner.space.IsStarved(), s.hosts[0].counts)
	}

	s.await(t, "a new mount", func() bool { return len(w.mounts) > 1 && !owner.space.IsStarved() })
}

func TestAReplicaOpensOnAFullDisk(t *testing.T) {
	w := newQuietWorld()
	w.isIdle = false
	w.runFor(5 * time.Second)
	for _, c := range w.wanted {
		c.disk.refusal = func() bool { return true }
	}

	w.discards = 3 // so that writes need new extents
	w.runFor(10 * time.Second)
	for _, c := range w.wanted {
		c.stop(true)
		c.start()
		if c.replica == nil || !c.space.IsStarved() {
			t.Fatalf("cell %d is not open and starved: %v", c.number, w.failure)
		}
	}

	w.runFor(2 * checkpointTimeout)
	for _, c := range w.wanted {
		c.disk.refusal = nil
	}

	w.awaitRecovery()
	w.awaitCleanScrub()
	if w.failure != nil {
		t.Fatal(w.failure)
	}
}

func TestAMountThatSparesTheReserveWaitsForTheDisks(t *testing.T) {
	for _, spares := range []bool{false, true} {
		s, w := newCalmSite(100, 100, 100)
		for _, h := range s.hosts {
			h.fill()
		}

		owner := w.leader()
		owner.mount.term = 0 // no workload uses it
		owner.mount.device = nil
		demand := Demand{Bytes: simExtentSize, SparesReserve: spares}
		owner.space.Await(demand)
		s.runFor(rescueTime / 2)
		if isMet, isKnown := owner.space.Await(demand); isMet == spares || !isKnown {
			t.Errorf("%+v is met: %t", demand, isMet)
		}
	}
}

// The deletion of a snapshot cannot overtake the writes that the disks have refused.
func TestTheReserveIsLentAgainstSnapshots(t *testing.T) {
	s, w := newCalmSite(100, 100, 100)
	for _, h := range s.hosts {
		h.fill()
	}

	owner := w.leader()
	owner.space.SetHistory(HistorySpace{Size: 2 * simExtentSize})
	m := owner.mount
	m.writes = append(m.writes, write{count: 1})
	if err := m.device.Write(make([]byte, sectorSize), 0); err != nil {
		t.Fatal(err)
	}

	s.await(t, "the disk to refuse the write", owner.space.IsStarved)
	s.await(t, "the reserve", func() bool { return !owner.space.IsStarved() })
	if owner.mount != m {
		t.Fatal("the mount was aborted")
	}
	if admitted := w.writeExtents(); admitted > 1 {
		t.Errorf("the workload has got %d extents of the reserve", admitted-1)
	}
}

func TestACopyFreesSpaceBeforeItTakesAny(t *testing.T) {
	const half = quietOffset / 2
	s, w := newCalmSite(100, 100, half/simExtentSize)
	device := w.leader().mount.device
	write := func(start int64) {
		for offset := start; offset < start+half; offset += simExtentSize {
			w.await("a write", func() bool { return device.Write(sectorOf("data"), offset) == nil })
			w.runFor(TickInterval)
		}
	}

	write(half)
	small := w.cells[2]
	small.offUntil = w.now + 40*time.Second
	small.stop(true)
	w.await("a discard", func() bool { return device.Zero(half, half) == nil })
	for w.now < small.offUntil {
		write(0)
	}

	s.await(t, "the copy", w.settled)
	if counts := s.hosts[2].counts; counts["discards in plans"] == 0 || counts["refused allocations"] > 0 {
		t.Fatalf("the counts are %v", counts)
	}
}

// A damaged table no longer shows which extents are empty.
func TestARepairOfTheTableTakesNoSpace(t *testing.T) {
	s, w := newCalmSite(100, 100, 100)
	w.isIdle = false
	w.runFor(5 * time.Second)
	w.isIdle = true
	victim := w.cells[1]
	s.deleteEverything(t, w)
	for device, end := w.leader().mount.device, w.now+time.Minute; w.now < end; w.runFor(TickInterval) {
		device.Write(sectorOf("wraps the log"), 0)
	}

	victim.rotten = true
	victim.stop(true)
	victim.disk.table().truncate(0)
	victim.start()
	w.awaitCleanScrub()
	if allocated := victim.replica.store.Allocated(); allocated != simExtentSize || w.failure != nil {
		t.Fatalf("the replica takes %d bytes: %v", allocated, w.failure)
	}
}

func TestTheTableFollowsTheDataAndNotTheDevice(t *testing.T) {
	const far = 1 << 20 * simExtentSize
	disk := newSimDisk(false)
	state := store.State{Index: 1, Term: 1, Size: 2 * far}
	if err := store.Create(disk.Files(), store.Identity{Replica: 1, LogSize: simLogSize, ExtentSize: simExtentSize}, state); err != nil {
		t.Fatal(err)
	}

	s, _ := store.Open(disk.Files())
	if err := cmp.Or(s.WriteImage(sectorOf("far"), far, 1), s.Drain(), s.BeginCheckpoint().Run()); err != nil {
		t.Fatal(err)
	}

	s, err := store.Open(disk.Files())
	tableBytes := len(disk.table().durable) * sectorSize
	if err != nil || s.Health.Suspect || s.NextAllocated(0) != far/simExtentSize || tableBytes > 64<<10 {
		t.Fatalf("the table has %d bytes, and starts at extent %d: %v", tableBytes, s.NextAllocated(0), err)
	}
}

func TestSnapshotsGiveWayToTheSmallestVoter(t *testing.T) {
	s := newSite(1, 1, simPlenty, map[string]int{})
	w := s.worlds[0]
	s.await(t, "three replicas", w.settled)

	leader := w.leader()
	small := w.cells[(slices.Index(w.cells[:], leader)+1)%3]
	small.disk.host.size = simPlenty / 4
	leader.space.SetHistory(HistorySpace{Evictable: simExtentSize})

	s.await(t, "the small disk to limit only the snapshots", func() bool {
		room, _ := leader.space.Room()
		return room.Crowded <= simPlenty/4 && min(room.Capacity, room.Critical) > simPlenty/2
	})
	s.await(t, "its host to count them as free space", func() bool { return small.space.Evictable() == simExtentSize })
}

func TestASmallHistoryOutlastsAShortageThatALargerOneCanEnd(t *testing.T) {
	s := newSite(1, 1, simPlenty, map[string]int{})
	s.await(t, "three replicas", s.worlds[0].settled)
	space := s.worlds[0].leader().space

	const occupied = 1000
	for reclaimable, mustYield := range map[int64]bool{500: false, 50: true} {
		disk := DiskSpace{Room: -200, Margin: 100, Reclaimable: reclaimable, HasLargerHistory: true}
		if offer := space.offerFor(disk, occupied); (occupied > offer.Critical) != mustYield {
			t.Errorf("for %+v, the offer is %+v", disk, offer)
		}
	}
}

// A fast writer fills its file system long before the disks show it, so the hosts' reports of their free space cannot tell.
func TestAnOwnerIsNotBlamedForDisksThatAreEquallyFull(t *testing.T) {
	s := newSite(1, 1, simPlenty, map[string]int{})
	w := s.worlds[0]
	s.await(t, "three replicas", w.settled)

	leader := w.leader()
	members := leader.replica.store.State.Members
	own := members[indexOf(members, leader.replica.id)].Cell
	for missing, isBlamed := range map[int64]bool{simExtentSize: false, simPlenty / 2: true} {
		leader.disk.host.outsider = missing
		s.runFor(2 * idleAskInterval)
		if room, _ := leader.space.Room(); (room.Cell == own) != isBlamed {
			t.Errorf("with %d bytes less than the others, cell %d has the room %+v", missing, own, room)
		}
	}
}
