package undotest

import (
	"bytes"
	"encoding/binary"
	"errors"
	"maps"
	"math"
	"slices"

	"colloid.net/volumed/blockd/undo"
)

const sectorSize = 512

// A stamp identifies a write, which fills its sectors with it. Zeros have the stamp 0.
type stamp uint64

const (
	unreadable stamp = math.MaxUint64 - iota // matches any other
	garbage                                  // nobody wrote the sector
)

// choices lists, for each sector, the stamps that it may have.
type choices [][]stamp

func exactly(stamps []stamp) (c choices) {
	for _, s := range stamps {
		c = append(c, []stamp{s})
	}
	return c
}

func (c choices) allow(found []stamp) bool {
	for i, s := range found {
		if s != unreadable && !slices.Contains(c[i], s) && !slices.Contains(c[i], unreadable) {
			return false
		}
	}
	return true
}

// settle rules out all other stamps than those that were found.
func (c choices) settle(found []stamp) {
	for i, s := range found {
		if s != unreadable {
			c[i] = []stamp{s}
		}
	}
}

func (c choices) clone() (clone choices) {
	for _, stamps := range c {
		clone = append(clone, slices.Clone(stamps))
	}
	return clone
}

// snapshot is what the workload knows of a snapshot that may exist.
type snapshot struct {
	content    *choices
	isPromised bool // Take has returned, and no deletion has begun
	isDoomed   bool // a deletion has begun
}

type readFunc func(p []byte, offset int64) error

// stamps reads sectors of the workload's range.
func (w *Workload) stamps(read readFunc, first, count int) (found []stamp, err error) {
	data := bytes.Repeat([]byte("not read at all."), count*sectorSize/16)
	err = read(data, w.offsetOf(first))
	if w.isDueToDamage(err) && count == 1 {
		w.counts["unreadable sectors"]++
		return []stamp{unreadable}, nil
	}
	if w.isDueToDamage(err) {
		left, leftErr := w.stamps(read, first, count/2)
		right, rightErr := w.stamps(read, first+count/2, count-count/2)
		return append(left, right...), errors.Join(leftErr, rightErr)
	}

	for sector := range slices.Chunk(data, sectorSize) {
		s := stamp(binary.LittleEndian.Uint64(sector))
		if !bytes.Equal(sector[8:], sector[:sectorSize-8]) {
			s = garbage
		}
		found = append(found, s)
	}
	return found, err
}

func (w *Workload) isDueToDamage(err error) bool {
	if err == nil || !w.HasDamage {
		return false
	}

	_, isDamage := errors.AsType[*undo.DamageError](err)
	return isDamage || errors.Is(err, undo.ErrLostBlock)
}

// succeeded reports whether err is nil. It fails the run unless damage or one of the excuses explains the error.
func (w *Workload) succeeded(operation string, err error, excuses ...error) bool {
	mayBeUntrusted := w.HasDamage || w.rescue != 0
	if mayBeUntrusted {
		excuses = append(excuses, undo.ErrUntrusted)
	}

	isExcused := slices.ContainsFunc(excuses, func(excuse error) bool { return errors.Is(err, excuse) })
	if err != nil && !isExcused && !w.isDueToDamage(err) {
		w.failf("%s: %v", operation, err)
	}
	return err == nil
}

// checkSnapshot reads a whole snapshot in pieces of so many sectors. It returns nil if the snapshot is gone or untrusted.
func (w *Workload) checkSnapshot(log *undo.Log, id uint64, piece int) (all []stamp) {
	known := w.snapshots[id]
	r, err := log.OpenReader(id)
	if !w.succeeded("open a reader", err, undo.ErrNotFound) {
		return nil
	}
	defer r.Close()

	for first := 0; first < w.sectors; first += piece {
		found, err := w.stamps(r.Read, first, min(piece, w.sectors-first))
		if !w.succeeded("read a snapshot", err, undo.ErrNotFound) {
			return nil
		}
		all = append(all, found...)
	}

	switch {
	case r.Snapshot().IsUntrusted:
		w.succeeded("read a snapshot", undo.ErrUntrusted)
		w.counts["untrusted snapshots"]++
		return nil
	case known == nil:
		w.failf("snapshot %d is trusted, although it was deleted or has been through a rescue", id)
	case !known.content.allow(all):
		w.failf("snapshot %d has %v, want %v", id, all, *known.content)
	default:
		w.counts["checked snapshots"]++
		known.content.settle(all)
	}
	return all
}

// checkDifference checks the difference of two snapshots against their contents.
func (w *Workload) checkDifference(log *undo.Log, a, b uint64, inA, inB []stamp) {
	if inA == nil || inB == nil {
		return
	}

	difference, err := log.Difference(a, b)
	if !w.succeeded("compare snapshots", err, undo.ErrNotFound) {
		return
	}

	ranges := slices.Collect(difference)
	w.counts["differences"]++
	for i := range w.sectors {
		covers := func(r undo.Range) bool { return r.Offset <= w.offsetOf(i) && w.offsetOf(i) < r.Offset+r.Length }
		differs := inA[i] != inB[i] && inA[i] != unreadable && inB[i] != unreadable
		if differs && !slices.ContainsFunc(ranges, covers) {
			w.failf("the difference %v of the snapshots %d and %d lacks sector %d", ranges, a, b, i)
		}
	}
}

// checkSnapshots checks that the promised snapshots exist, and that all have their content.
func (w *Workload) checkSnapshots(log *undo.Log) {
	ids := idsOf(log)
	for _, id := range slices.Sorted(maps.Keys(w.snapshots)) {
		if w.snapshots[id].isPromised && !slices.Contains(ids, id) && !w.HasLostCopies {
			w.failf("snapshot %d is gone", id)
		}
	}

	var contents [][]stamp
	for _, id := range ids {
		contents = append(contents, w.checkSnapshot(log, id, w.sectors))
	}
	if len(ids) > 1 {
		pair := w.random.Perm(len(ids))
		a, b := pair[0], pair[1]
		w.checkDifference(log, ids[a], ids[b], contents[a], contents[b])
	}
}

// checkData checks the data that a new Log finds, and returns it.
func (w *Workload) checkData(log *undo.Log, want choices) []stamp {
	found, err := w.stamps(log.Read, 0, w.sectors)
	if !w.succeeded("read", err) {
		return found
	}

	// Without the bitmap, discarded data may return. Without the root, a rollback may also stay half done.
	if w.HasLostCopies {
		want = want.clone()
		for i := range want {
			if slices.Contains(want[i], 0) || w.target != nil {
				want[i] = []stamp{unreadable}
			}
		}
	}

	isRolledBack := w.target != nil && w.target.allow(found)
	if !isRolledBack && !want.allow(found) {
		w.failf("the data is %v, want %v or the rollback's %v", found, want, w.target)
	}
	return found
}

// CheckCopy checks what a crash would leave that keeps all changes so far. The copy of the device must never block, and must have
// enough space.
func (w *Workload) CheckCopy(device undo.Device) {
	log, _, err := undo.Open(undo.Config{Device: device, Layout: w.layout, Rescue: w.rescue})
	if !w.succeeded("open", err) {
		return
	}

	w.revertImport(log)
	if w.succeeded("finish a rollback", log.FinishRollback()) {
		w.checkData(log, w.current)
	}
	w.checkSnapshots(log)
}

func idsOf(log *undo.Log) (ids []uint64) {
	for _, s := range log.State().Snapshots {
		ids = append(ids, s.ID)
	}
	return ids
}
