package blockd

import (
	"errors"
	"log/slog"
	"os"
	"time"

	"colloid.net/volumed/blockd/fuse"
	"colloid.net/volumed/blockd/replica"
	"colloid.net/volumed/blockd/store"
	"colloid.net/volumed/holder"
)

// viewLease is the lease of a view. It only tells the holder that blockd is still there.
const viewLease = 5 * time.Second

// A read polls for the repair or the move of its sectors, and fails the view if that takes too long.
const (
	viewPollInterval = 2 * time.Millisecond
	viewRepairWait   = 30 * time.Second
)

// viewMount serves a copy of a volume as it was at one instant, for an export. It implements fuse.Device.
type viewMount struct {
	volume  *volume
	replica *replica.Replica
	view    *store.View
	scratch scratchFile
}

// serveView serves the holder of a view until its connection closes.
func (v *volume) serveView(conn holder.Conn, report holder.Report, connection *os.File, memory []byte) {
	m := &viewMount{volume: v}
	scratch, err := openScratch(v.directory)
	if err == nil {
		defer scratch.Close()
		err = m.open(scratch, report)
	}

	if err != nil {
		slog.Warn("cannot open a view", "volume", v.group, "error", err)
		refuse(conn)
		return
	}
	defer v.do(m.view.Close)

	served := make(chan struct{})
	go func() {
		fuse.Serve(connection, memory, m)
		close(served)
	}()

	go m.renew(conn, served)
	for conn.Skip() == nil {
	}

	connection.Close()
	<-served
}

var errNoView = errors.New("blockd has restarted, or no longer owns the volume")

func (m *viewMount) open(scratch scratchFile, report holder.Report) error {
	if report.Reconnected {
		return errNoView
	}

	m.scratch = scratch
	h, err := m.volume.daemon.historyOf(m.volume.group)
	if err != nil {
		return m.capture(nil)
	}

	// The view shows the applied writes, which must be exactly those that the bitmap describes.
	return h.log.Freeze(func(isUsed func(int64) bool) error {
		if err := (historyDevice{h.mount}).Flush(); err != nil {
			return err
		}
		return m.capture(isUsed)
	})
}

// capture opens the view. isUsed is the used bitmap of the volume's undo log, or nil if none is open.
func (m *viewMount) capture(isUsed func(extent int64) bool) error {
	v := m.volume
	v.mutex.Lock()
	defer v.mutex.Unlock()

	m.replica = v.replica
	if m.replica == nil {
		return errNoView
	}
	if state := m.replica.Status().State; state.HasHistory() && isUsed == nil {
		return errNoView
	}

	m.view = m.replica.OpenView(m.scratch)
	if m.view == nil {
		return errNoView
	}

	m.view.Mask(isUsed)
	return nil
}

// sendVersions describes the open view to a holder. After a failure it sends nothing, and a snapshot reads everything.
func (v *volume) sendVersions(conn holder.Conn) {
	var versions holder.Versions
	v.do(func() {
		if v.replica != nil {
			versions = holder.Versions{Epoch: v.epoch, Extents: v.replica.ViewVersions(holder.UnknownVersion)}
		}
	})

	file, err := versions.File()
	if err != nil {
		return
	}
	defer file.Close()

	_ = conn.Send(holder.Order{}, int(file.Fd()))
}

// sendWrites tells a holder how often its device has been changed.
func (v *volume) sendWrites(conn holder.Conn) {
	var answer holder.Order
	v.do(func() {
		if m := v.mount; m != nil && !m.aborted {
			answer.Writes = holder.Writes{Session: m.session, Count: m.changes}
		}
	})

	_ = conn.Send(answer) // without it, a snapshot takes a view
}

func (m *viewMount) renew(conn holder.Conn, served chan struct{}) {
	for ticks := time.Tick(time.Second); ; {
		if m.scratch.room() < 0 { // the volumes need the space
			m.volume.do(func() { m.view.Fail(errScratchFull) })
		}

		order := holder.Order{Goal: holder.Mount, Lease: int64(now() + viewLease)}
		if err := m.Flush(); err != nil {
			slog.Warn("a view has failed", "volume", m.volume.group, "error", err)
			order.Goal = holder.Abort
		}

		_ = conn.Send(order) // serveView notices a broken connection
		select {
		case <-ticks:
		case <-served:
			return
		}
	}
}

// do runs a request for a range of the view.
func (m *viewMount) do(offset, length int64, request func() error) error {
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

func (m *viewMount) Read(p []byte, offset int64) error {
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
		if err != replica.ErrRepairing && err != replica.ErrWait {
			return err
		}
	}
}

// change is like do for a write, which waits while the disk is behind.
func (m *viewMount) change(offset, length int64, write func() error) error {
	for ; ; time.Sleep(viewPollInterval) {
		err := m.do(offset, length, func() error { return m.replica.ChangeView(write) })
		if err != replica.ErrWait {
			return err
		}
	}
}

func (m *viewMount) Write(p []byte, offset int64) error {
	return m.change(offset, int64(len(p)), func() error { return m.view.Write(p, offset) })
}

func (m *viewMount) Zero(offset, length int64) error {
	return m.change(offset, length, func() error { return m.view.Zero(offset, length) })
}

// Flush makes nothing durable. It fails once the view has, which lets a reader confirm that all its reads were good.
func (m *viewMount) Flush() error { return m.do(0, 0, m.view.Err) }

func (m *viewMount) Size() (int64, error) { return m.view.Size, nil }
