package blockd

import (
	"cmp"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"colloid.net/volumed/blockd/store"
	"colloid.net/volumed/blockd/undo"
	"colloid.net/volumed/holder"
)

// reopenDelay is the time between the attempts to read a snapshot of a volume that is being mounted, unmounted or moved.
const reopenDelay = 100 * time.Millisecond

// snapshotView shows a snapshot. Its own writes, with which ext4 replays the journal, go to a scratch file.
type snapshotView struct {
	volume   *volume
	snapshot undo.Snapshot
	used     []holder.Range
	failure  atomic.Pointer[error] // of any request

	mutex   sync.Mutex
	reader  *undo.Reader // nil if it has to be opened again
	scratch scratchFile
	written map[int64]bool // the offsets of the sectors that scratch holds
}

func (v *volume) openSnapshot(id uint64, scratch scratchFile) (*snapshotView, error) {
	view := &snapshotView{volume: v, snapshot: undo.Snapshot{ID: id}, scratch: scratch, written: map[int64]bool{}}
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

	device, err := v.openLocal()
	if err != nil {
		return nil, err
	}

	log, _, err := undo.Open(device.config())
	if err != nil {
		return nil, err
	}
	return log.OpenReader(id)
}

// withReader repeats work until it has had a reader that stayed valid. A snapshot never changes, so any reader of it will do.
func (s *snapshotView) withReader(work func(*undo.Reader) error) (err error) {
	for start := time.Now(); ; time.Sleep(reopenDelay) {
		if s.reader == nil {
			s.reader, err = s.volume.openReader(s.snapshot.ID)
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
	return s.do(offset, int64(len(p)), func() error {
		err := s.withReader(func(r *undo.Reader) error {
			if r.Snapshot().IsUntrusted && !s.snapshot.IsUntrusted {
				return undo.ErrUntrusted
			}
			return r.Read(p, offset)
		})

		for at := int64(0); err == nil && at < int64(len(p)); at += store.SectorSize {
			if s.written[offset+at] {
				err = s.scratch.Read(p[at:][:store.SectorSize], offset+at)
			}
		}
		return err
	})
}

func (s *snapshotView) Write(p []byte, offset int64) error {
	return s.do(offset, int64(len(p)), func() error {
		for at := int64(0); at < int64(len(p)); at += store.SectorSize {
			s.written[offset+at] = true
		}
		return s.scratch.Write(p, offset)
	})
}

func (s *snapshotView) Zero(offset, length int64) error {
	zeros := make([]byte, extentSize)
	for done := int64(0); done < length; done += extentSize {
		if err := s.Write(zeros[:min(extentSize, length-done)], offset+done); err != nil {
			return err
		}
	}
	return nil
}

func (s *snapshotView) Flush() error { return *cmp.Or(s.failure.Load(), new(error)) }

func (s *snapshotView) Size() (int64, error) { return s.snapshot.Size, nil }
