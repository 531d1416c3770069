// Package undotest is a random workload for an undo log, which checks everything that it reads. It knows only the exported methods
// of package undo, and runs both on a device in memory and on the simulated replicas of package replica.
package undotest

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"

	"colloid.net/volumed/blockd/undo"
)

// Workload writes, zeroes, reads and flushes a range of the data. Meanwhile it takes, reads, compares and deletes snapshots,
// collects, and rolls back. It remembers what it may find after a crash.
type Workload struct {
	Scheduler

	// HasDamage excuses errors that report damage, but never wrong data.
	HasDamage bool
	// HasLostCopies also excuses the results of losing both copies of the root or of a part of the used bitmap.
	HasLostCopies bool
	// HasImports adds imports, which are committed or abandoned.
	HasImports bool

	layout  undo.Layout
	start   int64
	sectors int
	counts  map[string]int
	failure error
	last    uint64 // the last stamp or ID
	rescue  uint64

	current   choices  // the stamps that a read may return
	durable   *choices // the stamps that a crash may leave
	target    choices  // the content of a rollback that may have begun, or nil
	snapshots map[uint64]*snapshot

	session
}

// session is the state that ends with a Log.
type session struct {
	device   undo.Device
	log      *undo.Log
	watchers []*choices // collect the stamps of all writes that begin
	isBusy   []bool     // by sector; like a kernel, the workload never has two requests for one
	users    int        // operations that need the data to be live
	loops    int

	isRollingBack, isStuck, isEnding, hasEnded bool
}

// New returns a workload for a range of a new device. It adds the events that it has covered to counts.
func New(layout undo.Layout, data undo.Range, random *rand.Rand, counts map[string]int) *Workload {
	w := &Workload{layout: layout, start: data.Offset, sectors: int(data.Length / sectorSize), counts: counts}
	w.random = random
	w.snapshots = map[uint64]*snapshot{}
	w.expect(exactly(make([]stamp, w.sectors)))
	return w
}

// Err returns the first violation that the workload has found.
func (w *Workload) Err() error { return w.failure }

// IsStuck reports whether damage keeps a rollback from finishing, so that the workload cannot continue.
func (w *Workload) IsStuck() bool { return w.isStuck }

// End makes the workload discard all data, delete all snapshots and collect. The caller repeats it until it returns true.
func (w *Workload) End() bool {
	w.isEnding = true
	return w.hasEnded
}

func (w *Workload) failf(format string, arguments ...any) {
	if w.failure == nil {
		w.failure = fmt.Errorf(format, arguments...)
	}
}

func (w *Workload) offsetOf(sector int) int64 { return w.start + int64(sector)*sectorSize }

// expect records that the data is known and durable.
func (w *Workload) expect(content choices) {
	w.current = content.clone()
	w.durable = w.watch()
	w.target = nil
}

// watch returns the stamps that the sectors have at any time from now until unwatch.
func (w *Workload) watch() *choices {
	c := new(w.current.clone())
	w.watchers = append(w.watchers, c)
	return c
}

func (w *Workload) unwatch(c *choices) {
	w.watchers = slices.DeleteFunc(w.watchers, func(other *choices) bool { return other == c })
}

// PowerCut records that the device may have lost the changes since its last flush. The caller then calls Attach.
func (w *Workload) PowerCut() {
	w.Stop()
	w.current = w.durable.clone()
}

// Rescue records that the device may have any mixture of its earlier contents. From then on, no earlier snapshot may be trusted,
// and the data must be what read returns now. The caller then calls Attach.
func (w *Workload) Rescue(read func(p []byte, offset int64) error) {
	w.Stop()
	clear(w.snapshots)

	found, err := w.stamps(read, 0, w.sectors)
	w.succeeded("read the rescued device", err)
	w.expect(exactly(found))
}

// Attach abandons the previous Log, and continues with a new one. rescue is undo.Config.Rescue.
func (w *Workload) Attach(device undo.Device, rescue uint64) {
	w.Stop()
	w.rescue = rescue
	w.session = session{device: device, isBusy: make([]bool, w.sectors)}
	w.spawn(w.run)
}

func (w *Workload) run() {
	for w.log == nil {
		log, _, err := undo.Open(undo.Config{Device: w.device, Layout: w.layout, Rescue: w.rescue, NewLock: w.newLock})
		w.succeeded("open", err, undo.ErrNoSpace)
		w.log = log
	}
	if w.log.State().Intent.IsPending() {
		w.counts["resumed rollbacks"]++
	}

	w.revertImport(w.log)
	w.finishRollback()
	found := w.checkData(w.log, w.current)
	w.succeeded("flush", w.device.Flush())
	w.expect(exactly(found))
	w.counts["recoveries"]++

	// Reading a snapshot scans the headers, and writes must also work before that.
	if w.random.IntN(2) == 0 {
		w.checkSnapshots(w.log)
	}

	for range 3 {
		w.loop(10, w.whileLive(w.request))
	}
	w.loop(100, w.whileLive(w.flush))
	w.loop(80, w.whileLive(w.take))
	w.loop(120, w.thin)
	w.loop(150, w.collect)
	w.loop(50, w.compare)
	w.loop(50, w.compare)
	w.loop(400, w.replace)
	if w.HasDamage {
		w.loop(600, w.rewriteLost)
	}

	w.await(func() bool { return w.loops == 0 })
	w.cleanUp()
}

// loop repeats an operation in a task of its own, with pauses of up to about so many turns.
func (w *Workload) loop(pause int, operation func()) {
	pause *= 1 + w.random.IntN(3)
	w.loops++
	w.spawn(func() {
		for !w.isEnding {
			w.running.delay = w.random.IntN(pause)
			w.Yield()
			operation()
		}
		w.loops--
	})
}

func (w *Workload) whileLive(operation func()) func() {
	return func() {
		w.await(func() bool { return !w.isRollingBack })
		w.users++
		operation()
		w.users--
	}
}

func (w *Workload) cleanUp() {
	w.change(0, w.sectors, 0)
	w.checkSnapshots(w.log)
	for _, id := range idsOf(w.log) {
		w.delete(id)
	}

	w.collect()
	w.hasEnded = true
}

// request plays the kernel.
func (w *Workload) request() {
	perExtent := int(w.layout.ExtentSize / sectorSize)
	choice := w.random.IntN(10)
	longest := []int{3 * perExtent, perExtent, perExtent, perExtent, perExtent, perExtent, 2, 1, 1, 1}[choice]
	first := w.random.IntN(w.sectors)
	count := 1 + w.random.IntN(min(longest, w.sectors-first))

	isBusy := w.isBusy[first:][:count]
	if slices.Contains(isBusy, true) {
		return
	}
	for i := range isBusy {
		isBusy[i] = true
	}
	defer clear(isBusy)

	switch choice {
	case 0, 1:
		w.change(first, count, 0)
	case 2:
		found, err := w.stamps(w.log.Read, first, count)
		if w.succeeded("read", err) && !w.current[first:].allow(found) {
			w.failf("read %v at sector %d, want %v", found, first, w.current[first:][:count])
		}
	default:
		w.last++
		w.change(first, count, stamp(w.last))
	}
}

func (w *Workload) change(first, count int, s stamp) {
	for i := first; i < first+count; i++ {
		w.current[i] = append(w.current[i], s)
		for _, c := range w.watchers {
			(*c)[i] = append((*c)[i], s)
		}
	}

	w.write(first, count, s)
	w.current[first:].settle(slices.Repeat([]stamp{s}, count))
}

func (w *Workload) write(first, count int, s stamp) {
	data := bytes.Repeat(binary.LittleEndian.AppendUint64(nil, uint64(s)), count*sectorSize/8)
	err := w.withSpace(func() error {
		if s == 0 {
			return w.log.Zero(w.offsetOf(first), int64(len(data)))
		}
		return w.log.Write(data, w.offsetOf(first))
	})
	if err != nil { // not even damage excuses that
		w.failf("write: %v", err)
	}

	w.counts["writes"]++
}

// withSpace repeats an operation while the disk is full, and sometimes gives up a snapshot for it.
func (w *Workload) withSpace(operation func() error) error {
	for {
		err := operation()
		if !errors.Is(err, undo.ErrNoSpace) {
			return err
		}

		w.counts["refusals for lack of space"]++
		if w.random.IntN(10) == 0 {
			w.delete(w.pick())
			w.collect()
		}
		w.Stall()
	}
}

func (w *Workload) flush() {
	next := w.watch()
	w.succeeded("flush", w.device.Flush())
	w.unwatch(w.durable)
	w.durable = next
}

// addSnapshot calls take, which adds a snapshot of the present data.
func (w *Workload) addSnapshot(take func(undo.Snapshot) error) bool {
	w.last++
	id := w.last
	s := &snapshot{content: w.watch()}
	w.snapshots[id] = s

	err := take(undo.Snapshot{ID: id})
	w.unwatch(s.content)
	if !w.succeeded("take a snapshot", err, undo.ErrNoSpace, undo.ErrTooMany, undo.ErrNotFound) {
		delete(w.snapshots, id)
		return false
	}

	s.isPromised = !s.isDoomed
	return true
}

func (w *Workload) take() { w.addSnapshot(w.log.Take) }

// pick returns one of the snapshots, or 0.
func (w *Workload) pick() uint64 {
	ids := idsOf(w.log)
	if len(ids) == 0 {
		return 0
	}
	return ids[w.random.IntN(len(ids))]
}

func (w *Workload) thin() {
	if len(idsOf(w.log)) > 2 || w.random.IntN(8) == 0 {
		w.delete(w.pick())
	}
}

func (w *Workload) doom(id uint64) {
	if s := w.snapshots[id]; s != nil {
		s.isPromised = false
		s.isDoomed = true
	}
}

func (w *Workload) delete(id uint64) {
	w.doom(id)
	if w.succeeded("delete", w.log.Delete(id), undo.ErrNotFound, undo.ErrRollingBack) {
		delete(w.snapshots, id)
	}
}

func (w *Workload) collect() {
	err := w.log.Collect(func(copied int64) {
		if copied > 0 {
			w.counts["moved packs"]++
		}
	})
	w.succeeded("collect", err, undo.ErrNoSpace)
}

// rewriteLost visits the allocated extents. A snapshot may lose blocks that way, but must never get wrong ones.
func (w *Workload) rewriteLost() {
	for offset := int64(0); ; offset += w.layout.ExtentSize {
		next, err := w.device.NextData(offset)
		if err != nil || next < 0 {
			return
		}

		offset = next
		w.succeeded("rewrite", w.log.RewriteLost(offset/w.layout.ExtentSize), undo.ErrNoSpace)
	}
}

func (w *Workload) compare() {
	a, b := w.pick(), w.pick()
	inA := w.checkSnapshot(w.log, a, 1+w.random.IntN(w.sectors))
	inB := w.checkSnapshot(w.log, b, 1+w.random.IntN(3))
	w.checkDifference(w.log, a, b, inA, inB)
}

func (w *Workload) replace() {
	if w.HasImports && w.random.IntN(2) == 0 {
		w.importData()
	} else {
		w.rollBack()
	}
}

// importData overwrites the data in place. Until the commit begins, a crash must bring back all the old data.
func (w *Workload) importData() {
	const mount = 1

	w.isRollingBack = true
	defer func() { w.isRollingBack = false }()
	w.await(func() bool { return w.users == 0 })

	if !w.addSnapshot(func(s undo.Snapshot) error { return w.log.BeginImport(mount, &s) }) {
		return
	}
	*w.durable = w.current.clone()

	imported := w.current.clone()
	for range 1 + w.random.IntN(5) {
		first := w.random.IntN(w.sectors)
		count := 1 + w.random.IntN(w.sectors-first)
		w.last++
		s := stamp(w.last * w.random.Uint64N(2))
		if s != 0 {
			count = min(count, int(w.layout.ExtentSize/sectorSize))
		}

		w.write(first, count, s)
		imported[first:].settle(slices.Repeat([]stamp{s}, count))
	}

	if w.random.IntN(3) == 0 {
		w.revertImport(w.log)
		w.finishRollback()
	} else {
		w.target = imported
		w.succeeded("commit an import", w.log.CommitImport(mount, nil))
		w.current, *w.durable, w.target = imported, imported.clone(), nil
		w.counts["committed imports"]++
	}
	w.checkData(w.log, w.current)
}

// revertImport turns the intent of an import, if there is one, into that of a rollback.
func (w *Workload) revertImport(log *undo.Log) {
	if intent := log.State().Intent; intent.IsImport {
		w.succeeded("revert an import", log.Revert(undo.Intent{Target: intent.Target}))
		w.counts["reverted imports"]++
	}
}

func (w *Workload) rollBack() {
	id := w.pick()
	target := w.snapshots[id]
	if _, err := w.log.Verify(id); !w.succeeded("verify", err, undo.ErrNotFound) || target == nil {
		return
	}

	w.isRollingBack = true
	defer func() { w.isRollingBack = false }()
	w.await(func() bool { return w.users == 0 })

	w.target = *target.content
	if !w.beginRollback(undo.Intent{Target: id}) {
		w.target = nil
		return
	}

	// The old data must not return any more.
	w.current = w.target.clone()
	*w.durable = w.target.clone()
	w.finishRollback()

	w.checkData(w.log, w.target)
	w.target = nil
	w.counts["rollbacks"]++
}

func (w *Workload) beginRollback(intent undo.Intent) bool {
	if w.random.IntN(3) > 0 {
		return w.addSnapshot(func(s undo.Snapshot) error { return w.log.BeginRollback(intent, &s) })
	}

	for id := range w.snapshots {
		if id > intent.Target {
			w.doom(id)
		}
	}
	return w.succeeded("begin a rollback", w.log.BeginRollback(intent, nil), undo.ErrNotFound)
}

func (w *Workload) finishRollback() {
	for !w.succeeded("finish a rollback", w.withSpace(w.log.FinishRollback)) {
		w.isStuck = true
		w.Stall()
	}
	w.isStuck = false
}
