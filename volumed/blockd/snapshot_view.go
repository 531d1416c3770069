package blockd

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"colloid.net/ipc/blocks"
	"colloid.net/volumed/blockd/store"
	"colloid.net/volumed/blockd/undo"
	"colloid.net/volumed/holder"
)

// reopenDelay is the time between the attempts to read a snapshot of a volume that is being mounted, unmounted or moved.
const reopenDelay = 100 * time.Millisecond

// snapshotView shows a snapshot. Its own writes, which replay the journal or turn it into a backup, go to a scratch file.
type snapshotView struct {
	volume   *volume
	open     func() (*undo.Reader, error)
	snapshot undo.Snapshot
	used     []holder.Range
	failure  atomic.Pointer[error] // of any request

	mutex   sync.Mutex
	reader  *undo.Reader // nil if it has to be opened again
	scratch *evictableScratch
	written blocks.Set // the blocks that scratch holds
	zeroed  blocks.Set // these are zeros, unless they have been written
}

func (v *volume) openSnapshot(scratch *evictableScratch, open func() (*undo.Reader, error)) (*snapshotView, error) {
	if err := v.daemon.checkIndexMemory(); err != nil {
		return nil, err
	}

	scratch.spared = scratchMemoryMax // enough to replay the journal
	view := &snapshotView{volume: v, open: open, scratch: scratch, written: blocks.Set{}, zeroed: blocks.Set{}}
	err := view.withReader(func(r *undo.Reader) error {
		view.snapshot = r.Snapshot()
		view.used = rangesOfExtents(slices.Values(r.Extents()), view.snapshot.Size)
		return nil
	})
	return view, err
}

// openReader prefers the mount's undo log, which keeps a snapshot readable while the volume is being written.
func (v *volume) openReader(id uint64) (*undo.Reader, error) {
	if h := v.workingHistory(); h != nil {
		return h.log.OpenReader(id)
	}

	log, err := v.openLocalLog()
	if err != nil {
		return nil, err
	}
	return log.OpenReader(id)
}

// openLocalLog opens the undo log in this host's replica. Its changes stay in memory.
func (v *volume) openLocalLog() (*undo.Log, error) {
	device, err := v.openLocal()
	if err != nil {
		return nil, err
	}

	log, _, err := undo.Open(device.config())
	return log, err
}

// starvedMount returns the volume's mount if full disks hold up writes that the replicas have accepted, and otherwise nil.
func (v *volume) starvedMount() *mount {
	v.mutex.Lock()
	defer v.mutex.Unlock()

	if v.replica == nil || (!v.space.IsStarved() && !v.isJammed()) {
		return nil
	}
	return v.mount
}

// openUnmounted reads the present data through a snapshot that is never stored. It fails once the mount has begun, because the data
// may then have changed since the last call.
func (m *mount) openUnmounted() (*undo.Reader, error) {
	const id = 2 // those of stored snapshots are odd

	v := m.volume
	log, err := v.openLocalLog()
	if err != nil {
		return nil, err
	}

	var isUnchanged bool
	v.do(func() { isUnchanged = v.mount == m && !m.hasBegun })
	if !isUnchanged {
		return nil, errors.New("the volume is being written, and its disk is full or has just been: repeat the command in a minute")
	}

	if err := log.Take(undo.Snapshot{ID: id}); err != nil {
		return nil, err
	}
	return log.OpenReader(id)
}

// withReader repeats work until it has had a reader that stayed valid. A snapshot never changes, so any reader of it will do.
func (s *snapshotView) withReader(work func(*undo.Reader) error) (err error) {
	for start := time.Now(); ; time.Sleep(reopenDelay) {
		if s.reader == nil {
			s.reader, err = s.open()
		}
		if s.reader != nil {
			err = work(s.reader)
		}

		damage, isDamaged := errors.AsType[*undo.DamageError](err)
		isRepairing := isDamaged && !damage.IsPermanent
		isStale := endsMount(err) || errors.Is(err, errChanged)
		if isStale {
			s.closeReader()
		}
		if (!isStale && !isRepairing) || time.Since(start) > viewRepairWait {
			return err
		}
	}
}

func (s *snapshotView) closeReader() {
	if s.reader != nil {
		s.reader.Close()
		s.reader = nil
	}
}

func (s *snapshotView) close() {
	s.closeReader()
	s.scratch.Close()
}

func (s *snapshotView) forgetFailures() { s.failure.Store(nil) }

func (s *snapshotView) describe() holder.Image {
	return holder.Image{Snapshot: describeSnapshot(s.snapshot), Size: s.snapshot.Size, Used: s.used}
}

// do runs a request for a range of the view, and remembers its failure for Flush.
func (s *snapshotView) do(offset, length int64, request func() error) error {
	if offset < 0 || length < 0 || offset > s.snapshot.Size-length || !store.IsAligned(offset, length) {
		return undo.ErrRange
	}

	s.mutex.Lock()
	defer s.mutex.Unlock()

	err := request()
	if err != nil {
		s.failure.CompareAndSwap(nil, &err)
	}
	return err
}

func (s *snapshotView) Read(p []byte, offset int64) error {
	s.volume.daemon.awaitTurn()
	return s.do(offset, int64(len(p)), func() error { return s.read(p, offset) })
}

// piecesOf splits a range at the boundaries of blocks.
func piecesOf(offset, length int64) iter.Seq[blocks.Range] {
	return func(yield func(blocks.Range) bool) {
		for at, end := offset, offset+length; at < end; {
			piece := blocks.Range{Offset: at, Length: min(end-at, blocks.Size-at%blocks.Size)}
			if !yield(piece) {
				return
			}
			at = piece.End()
		}
	}
}

// read asks the snapshot only for the blocks that the view has not replaced, because those may have been replaced for being damaged.
func (s *snapshotView) read(p []byte, offset int64) error {
	unread := offset
	for piece := range piecesOf(offset, int64(len(p))) {
		if s.written.Lacks(piece) && s.zeroed.Lacks(piece) {
			continue
		}
		if err := s.readSnapshot(p[unread-offset:piece.Offset-offset], unread); err != nil {
			return err
		}

		unread = piece.End()
		if s.written.Lacks(piece) {
			clear(piece.In(p, offset))
		} else if err := s.scratch.Read(piece.In(p, offset), piece.Offset); err != nil {
			return err
		}
	}
	return s.readSnapshot(p[unread-offset:], unread)
}

func (s *snapshotView) readSnapshot(p []byte, offset int64) error {
	if len(p) == 0 {
		return nil
	}

	err := s.withReader(func(r *undo.Reader) error {
		if r.Snapshot().IsUntrusted && !s.snapshot.IsUntrusted {
			return undo.ErrUntrusted
		}
		return r.Read(p, offset)
	})
	if errors.Is(err, undo.ErrNotFound) {
		return fmt.Errorf("%w any more: an operator, or a shortage of disk space, has deleted it while it was being read", err)
	}
	return err
}

func (s *snapshotView) Write(p []byte, offset int64) error {
	return s.do(offset, int64(len(p)), func() error { return s.write(p, offset) })
}

func (s *snapshotView) write(p []byte, offset int64) error {
	for piece := range piecesOf(offset, int64(len(p))) {
		block := blocks.Range{Offset: piece.Offset - piece.Offset%blocks.Size, Length: blocks.Size}
		if piece != block && s.written.Lacks(block) {
			if err := s.copyToScratch(block); err != nil {
				return err
			}
		}
		s.written.Add(block)
	}
	return s.scratch.Write(p, offset)
}

func (s *snapshotView) copyToScratch(block blocks.Range) error {
	data := make([]byte, block.Length)
	if err := s.read(data, block.Offset); err != nil {
		return err
	}
	return s.scratch.Write(data, block.Offset)
}

// Zero takes no space for whole blocks, because a backup may lack most of what the snapshot has.
func (s *snapshotView) Zero(offset, length int64) error {
	return s.do(offset, length, func() error {
		for piece := range piecesOf(offset, length) {
			if piece.Length == blocks.Size && s.written.Lacks(piece) {
				s.zeroed.Add(piece)
			} else if err := s.write(make([]byte, piece.Length), piece.Offset); err != nil {
				return err
			}
		}
		return nil
	})
}

func (s *snapshotView) Flush() error {
	if s.scratch.room() < 0 && s.scratch.allocated() > s.scratch.spared { // the volumes need the space
		s.failure.CompareAndSwap(nil, &errScratchFull)
	}
	return *cmp.Or(s.failure.Load(), new(error))
}

func (s *snapshotView) Size() (int64, error) { return s.snapshot.Size, nil }
