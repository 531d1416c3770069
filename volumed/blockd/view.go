package blockd

import (
	"errors"
	"iter"
	"log/slog"
	"os"
	"sync/atomic"
	"time"

	"colloid.net/volumed/blockd/fuse"
	"colloid.net/volumed/blockd/replica"
	"colloid.net/volumed/blockd/store"
	"colloid.net/volumed/blockd/undo"
	"colloid.net/volumed/holder"
)

// viewLease is the lease of a view. It only tells the holder that blockd is still there.
const viewLease = 5 * time.Second

// A read polls for the repair or the move of its sectors, and fails the view if that takes too long.
const (
	viewPollInterval = 2 * time.Millisecond
	viewRepairWait   = 30 * time.Second
)

// view is a private, writable copy of a volume as it was at one instant. Its Flush makes nothing durable. That fails once any
// request has, which lets a reader confirm that all its reads were good.
type view interface {
	fuse.Device
	describe() holder.Image
	forgetFailures()
	close()
}

// openView returns a view of a snapshot, or of the present data for the ID 0.
func (v *volume) openView(id uint64) (opened view, err error) {
	if shared, exists := v.sharedViews.LoadAndDelete(id); exists {
		return shared.(view), nil
	}

	file, err := openScratch(v.directory)
	if err != nil {
		return nil, err
	}

	scratch := v.daemon.trackScratch(file)
	switch starved := v.starvedMount(); {
	case id != 0:
		opened, err = v.openSnapshot(scratch, func() (*undo.Reader, error) { return v.openReader(id) })
	case starved != nil: // a presentView needs the store's queue to advance
		opened, err = v.openSnapshot(scratch, starved.openUnmounted)
	default:
		opened, err = v.openPresent(scratch)
	}
	if err != nil {
		scratch.Close()
		return nil, err
	}
	return opened, nil
}

// serveView serves the holder of a view until its connection closes.
func (v *volume) serveView(conn holder.Conn, report holder.Report, connection *os.File, memory []byte) {
	if report.Reconnected {
		refuse(conn, errors.New("blockd has restarted"))
		return
	}

	opened, err := v.openView(report.Snapshot)
	if err != nil {
		slog.Warn("cannot open a view", "volume", v.group, "error", err)
		refuse(conn, err)
		return
	}
	defer opened.close()

	served := make(chan struct{})
	go func() {
		fuse.Serve(connection, memory, opened)
		close(served)
	}()

	go v.renewView(conn, opened, served)
	for conn.Skip() == nil {
	}

	connection.Close()
	<-served
}

func (v *volume) renewView(conn holder.Conn, opened view, served chan struct{}) {
	order := holder.Order{Goal: holder.Mount, IsUntrusted: opened.describe().Snapshot.IsUntrusted}
	for ticks := time.Tick(time.Second); ; {
		order.Lease = int64(now() + viewLease)
		if err := opened.Flush(); err != nil {
			slog.Warn("a view has failed", "volume", v.group, "error", err)
			order.Goal = holder.Abort
			order.Problem = describe(err)
		}

		_ = conn.Send(order) // serveView notices a broken connection
		select {
		case <-ticks:
		case <-served:
			return
		}
	}
}

// rangesOfExtents joins ascending extents into ranges, up to the size of their device.
func rangesOfExtents(extents iter.Seq[int64], size int64) (ranges []holder.Range) {
	for extent := range extents {
		offset := extent * extentSize
		length := min(extentSize, size-offset)
		switch last := len(ranges) - 1; {
		case length <= 0:
			return ranges
		case last >= 0 && ranges[last].Offset+ranges[last].Length == offset:
			ranges[last].Length += length
		default:
			ranges = append(ranges, holder.Range{Offset: offset, Length: length})
		}
	}
	return ranges
}

// presentView shows the data of a mounted volume without a snapshot, and so also works on a full disk.
type presentView struct {
	volume  *volume
	replica *replica.Replica
	view    *store.View
	isUsed  func(extent int64) bool
	scratch *evictableScratch
	hasLoss atomic.Bool // a read has needed a lost sector
}

// presentWait is how long a view of the present data waits for the previous one to close.
const presentWait = 5 * time.Second

func (v *volume) openPresent(scratch *evictableScratch) (*presentView, error) {
	h, err := v.openHistory()
	if err != nil {
		return nil, err
	}

	for start := time.Now(); !v.presentView.TryLock(); time.Sleep(viewPollInterval) {
		if time.Since(start) > presentWait {
			return nil, errors.New("an export, a check or a backup is reading the volume: try again when that has ended")
		}
	}

	// The view shows the applied writes, which must be exactly those that the bitmap describes.
	m := &presentView{volume: v, scratch: scratch}
	err = h.log.Freeze(func(isUsed func(int64) bool) error {
		if err := (historyDevice{h.mount}).Flush(); err != nil {
			return err
		}
		return m.capture(isUsed)
	})
	if err != nil {
		v.presentView.Unlock()
	}
	return m, err
}

// capture opens the view. isUsed is the used bitmap of the volume's undo log.
func (m *presentView) capture(isUsed func(extent int64) bool) error {
	v := m.volume
	v.mutex.Lock()
	defer v.mutex.Unlock()

	m.replica = v.replica
	if m.replica == nil {
		return holder.ErrNotOwner
	}

	m.view = m.replica.OpenView(m.scratch)
	if m.view == nil {
		return holder.ErrNotOwner
	}

	m.isUsed = isUsed
	m.view.Mask(isUsed)
	return nil
}

func (m *presentView) close() {
	m.volume.do(m.view.Close)
	m.scratch.Close()
	m.volume.presentView.Unlock()
}

func (m *presentView) forgetFailures() { m.hasLoss.Store(false) }

func (m *presentView) describe() holder.Image {
	used := func(yield func(int64) bool) {
		for extent := int64(0); extent*extentSize < m.view.Size; extent++ {
			if m.isUsed(extent) && !yield(extent) {
				return
			}
		}
	}
	return holder.Image{Size: m.view.Size, Used: rangesOfExtents(used, m.view.Size)}
}

// do runs a request for a range of the view.
func (m *presentView) do(offset, length int64, request func() error) error {
	m.volume.mutex.Lock()
	defer m.volume.mutex.Unlock()

	if m.volume.replica != m.replica {
		return errors.New("the replica was closed")
	}
	if offset < 0 || length < 0 || offset > m.view.Size-length {
		return replica.ErrRange
	}

	return request()
}

func (m *presentView) Read(p []byte, offset int64) error {
	m.volume.daemon.awaitTurn()
	for start := time.Now(); ; time.Sleep(viewPollInterval) {
		var reading *store.Reading
		err := m.do(offset, int64(len(p)), func() error {
			if time.Since(start) > viewRepairWait {
				m.view.Fail(replica.ErrRepairing)
			}
			if m.view.Err() == nil {
				reading = m.view.BeginRead(p, offset)
			}
			return m.view.Err()
		})
		if err != nil {
			return err
		}

		reading.Run()
		err = m.do(0, 0, func() error { return m.replica.FinishViewRead(m.view, reading) })
		if err == replica.ErrLost {
			m.hasLoss.Store(true)
		}
		if err != replica.ErrRepairing && err != replica.ErrWait {
			return err
		}
	}
}

// change is like do for a write, which waits while the disk is behind.
func (m *presentView) change(offset, length int64, write func() error) error {
	for ; ; time.Sleep(viewPollInterval) {
		err := m.do(offset, length, func() error { return m.replica.ChangeView(write) })
		if err != replica.ErrWait {
			return err
		}
	}
}

func (m *presentView) Write(p []byte, offset int64) error {
	return m.change(offset, int64(len(p)), func() error { return m.view.Write(p, offset) })
}

func (m *presentView) Zero(offset, length int64) error {
	return m.change(offset, length, func() error { return m.view.Zero(offset, length) })
}

func (m *presentView) Flush() error {
	if m.scratch.room() < 0 { // the volumes need the space
		m.volume.do(func() { m.view.Fail(errScratchFull) })
	}
	if m.hasLoss.Load() {
		return replica.ErrLost
	}
	return m.do(0, 0, m.view.Err)
}

func (m *presentView) Size() (int64, error) { return m.view.Size, nil }
