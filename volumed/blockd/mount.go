package blockd

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/blockpb"
	"colloid.net/volumed/blockd/fuse"
	"colloid.net/volumed/blockd/replica"
	"colloid.net/volumed/blockd/store"
	"colloid.net/volumed/blockd/undo"
	"colloid.net/volumed/holder"
)

const (
	// holderInterval is the time between requests for a holder. After a restart it lets an existing holder reconnect.
	holderInterval = time.Second
	// transferQuiet is how long a leader does not mount after it tried a transfer, which may still take effect.
	transferQuiet = 4 * time.Second
	// busyGuardTimeout is how long the live directories stay guarded for a restore that has met a busy mount, and has not returned.
	busyGuardTimeout = time.Minute
)

// mountHistory is what a volume remembers between mounts.
type mountHistory struct {
	idle idleSnapshot // of the last mount; may be zero

	requested time.Time // when mountd was last asked for a holder
	busy      time.Time // when a mount ended because a process of the host kept it from being detached; zero once one is detached
	problem   error
	successor uint64 // the replica that takes over when blockd exits; set if mountd has released the last mount

	// When, and in which term, this replica last tried to hand over.
	transferred  time.Time
	transferTerm uint64
}

// mayStillTransfer reports whether a handover could yet depose the leader of a term. Its successor stands for the next
// term without regard to the lease, so it can win only against the term in which the handover was tried.
func (h *mountHistory) mayStillTransfer(term uint64) bool {
	return term == h.transferTerm && time.Since(h.transferred) < transferQuiet
}

// mount serves the FUSE connection of one holder. It implements fuse.Device. The volume's mutex guards its fields.
type mount struct {
	volume *volume
	orders chan holder.Order // holds the newest order
	order  holder.Order      // the last one
	report holder.Report
	stage  []byte
	device *replica.Device // of the volume's current replica

	history *history // nil until the device is ready

	isInherited bool // an earlier process has served it, and no pause says so yet
	hasBegun    bool // the kernel or a restore has used the device
	lacksSpace  bool // it has not begun, because the disks are full; see admitMount
	closing     bool // the holder was told to unmount
	aborted     bool // all requests fail
	flushTime   time.Duration

	// changes counts the writes, and flushed those of them that are known to be durable.
	changes, flushed uint64
	announced        uint64 // the changes when the holder was last sent an order
}

// serveHolder serves the holder of a volume or a view until its connection closes. It owns the two descriptors.
func (d *Daemon) serveHolder(conn holder.Conn, report holder.Report, fuseFD, memoryFD int) {
	_ = unix.SetNonblock(fuseFD, true) // cannot fail for an open descriptor
	connection := os.NewFile(uintptr(fuseFD), "fuse")
	defer connection.Close()

	memory, err := unix.Mmap(memoryFD, 0, holder.MemorySize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	unix.Close(memoryFD)
	if err != nil {
		slog.Error("cannot map the memory of a mount", "volume", report.Group, "error", err)
		return
	}
	defer func() { _ = unix.Munmap(memory) }() // cannot fail for a whole mapping

	// A page fault while this process is being killed would fail a request. The holder keeps the pages in memory too.
	if err := unix.Mlock(memory[holder.SpareSize:]); err != nil {
		slog.Debug("cannot lock the memory of a mount", "volume", report.Group, "error", err)
	}

	switch v := d.volume(report.Group); {
	case v == nil:
		refuse(conn, errNoReplica)
	case report.IsView:
		v.serveView(conn, report, connection, memory)
	default:
		v.serveMount(conn, report, connection, memory)
	}
}

// refuse tells a holder to abort, and waits until it has exited.
func refuse(conn holder.Conn, reason error) {
	for err := conn.Send(holder.Order{Goal: holder.Abort, Problem: describe(reason)}); err == nil; {
		err = conn.Skip()
	}
}

func (v *volume) serveMount(conn holder.Conn, report holder.Report, connection *os.File, memory []byte) {
	m := &mount{volume: v, orders: make(chan holder.Order, 1), report: report}
	m.isInherited = report.Reconnected && report.Mounted && !report.KeptRunning
	m.stage = memory[fuse.MemorySize:][:replica.StageSize(logSize)]
	if !m.begin() {
		return
	}

	served := make(chan struct{})
	go func() {
		fuse.Serve(connection, memory, m)
		close(served)
	}()

	go func() {
		for order := range m.orders {
			// An order that a stopped holder does not take is replaced by the next.
			_ = conn.Send(order)
		}
	}()

	for err := error(nil); err == nil; {
		v.do(func() { m.reported(report) })
		report = holder.Report{} // a message leaves out some of its empty fields
		_, err = conn.Receive(&report)
	}

	// The holder has exited. Closing the last descriptor aborts the connection.
	connection.Close()
	v.do(func() { m.aborted = true })
	m.history.close()
	<-served
	v.do(m.end)
}

// begin makes m the volume's mount. It fails while the previous holder is still connected.
func (m *mount) begin() (ok bool) {
	if !store.IsZero(m.stage) {
		m.changes++ // an earlier process may have left writes to flush
	}

	v := m.volume
	v.do(func() {
		ok = v.mount == nil
		if ok {
			v.mount = m
			m.attach()
		}
	})
	return ok
}

func (m *mount) attach() {
	if r := m.volume.replica; r != nil && !m.aborted {
		m.device = r.Attach(m.report.Mount, m.stage)
	}
}

func (m *mount) end() {
	v := m.volume
	if v.replica != nil {
		v.replica.Detach()
	}
	v.mounts.idle = m.idleSnapshot()
	v.mount = nil
	close(m.orders)
	signal(v.wake)
}

func (m *mount) reported(report holder.Report) {
	if report.IsQuery {
		m.repeatOrder()
		return
	}

	m.report = report
	if report.Busy {
		m.volume.mounts.busy = time.Now()
	} else if report.Detached {
		m.volume.mounts.busy = time.Time{}
	}

	m.volume.mounts.successor = 0
	if report.Released {
		m.volume.mounts.successor = m.volume.want.Load().GetSuccessor()
	}

	if report.Problem != "" {
		m.volume.mounts.problem = errors.New(report.Problem)
	} else if report.Mounted {
		m.volume.mounts.problem = nil
	}
	signal(m.volume.wake)
}

// extendLease repeats the last order with a later lease, if the device still works.
func (m *mount) extendLease() {
	if m.aborted || m.device.Ready() != nil {
		return
	}

	order := m.order
	setLeases(&order, m.volume.replica)
	m.send(order)
}

func setLeases(order *holder.Order, r *replica.Replica) {
	order.Lease, order.ShortLease = int64(r.Lease()), 0
	if r.LongLease() > r.Lease() {
		order.Lease, order.ShortLease = int64(r.LongLease()), int64(r.Lease())
	}
}

func (m *mount) send(order holder.Order) {
	// Under a long lease, the holder rests until something is written.
	if m.changes == m.announced && order.ShortLease != 0 && m.order.ShortLease > int64(now()) {
		m.order.ShortLease = order.ShortLease
	}

	// Each renewal of the lease repeats the order, in case a stopped holder has missed it.
	if order == m.order && order.Lease > int64(now()) {
		return
	}

	m.order = order
	m.repeatOrder()
}

func (m *mount) repeatOrder() {
	if m.order == (holder.Order{}) {
		return // a new process has decided nothing yet
	}

	m.announced = m.changes
	select {
	case <-m.orders:
	default:
	}
	m.orders <- m.order
}

func (v *volume) abortMount() {
	m := v.mount
	if m == nil {
		return
	}
	if !m.aborted {
		slog.Warn("aborting the mount", "volume", v.group)
	}

	m.aborted = true
	m.closing = true
	m.send(holder.Order{Goal: holder.Abort})
}

// abort aborts the mount, unless it has already ended.
func (m *mount) abort() {
	v := m.volume
	v.do(func() {
		if v.mount == m {
			v.abortMount()
		}
	})
}

func (m *mount) id() uint64 {
	m.volume.mutex.Lock()
	defer m.volume.mutex.Unlock()
	return m.report.Mount
}

// driveMount takes the next step towards mounting or unmounting. want is nil if meshd has sent no command.
func (v *volume) driveMount(want *blockpb.Desired, status *replica.Status) {
	m := v.mount
	if m == nil {
		if !status.Leading || !want.GetMount() {
			v.mounts.problem = nil
			return
		}

		if !v.room.isKnown || v.lacksRoomToFormat(&status.State) {
			return
		}

		v.grow(&status.State, nil)
		if status.State.Size > 0 && !v.mounts.mayStillTransfer(status.Term) {
			v.requestHolder()
		}
		return
	}

	mustAbort := want.GetAbort() && !want.GetMount()
	if m.aborted || m.device.Deposed() || mustAbort {
		v.abortMount()
		return
	}

	m.closing = want != nil && !want.Mount
	order := holder.Order{Goal: holder.Wait, Size: status.State.Size, WriteBack: !want.GetNoWriteBack(), Guard: m.isGuarded(want)}
	v.admitMount(&status.State)
	if m.lacksSpace {
		setLeases(&order, v.replica) // nothing waits for a starved device, so the holder need not give up
	}

	if m.device.Ready() == nil {
		setLeases(&order, v.replica)
		order.Room = v.holderRoom()
		order.Discard = nextDiscard(status.LostExtents)
		if m.driveHistory(&status.State) && !m.lacksSpace {
			order.Goal = v.goal(want, status)
			order.Room.Baseline = m.history.baseline
		}
	}

	if m.closing {
		order.Goal = holder.Unmount
	}

	m.send(order)
}

// isGuarded returns holder.Order.Guard. want is nil if meshd has sent no command.
func (m *mount) isGuarded(want *blockpb.Desired) bool {
	if want == nil {
		return m.report.Guarded
	}

	// A process of the host could otherwise keep every mount busy.
	return want.Guard || time.Since(m.volume.mounts.busy) < busyGuardTimeout
}

// nextDiscard picks one of the extents with lost sectors. Only a write repairs those, and none may ever come to free space.
func nextDiscard(lost []int64) holder.Range {
	inData, _ := slices.BinarySearch(lost, dataSizeMax/extentSize)
	if inData == 0 {
		return holder.Range{}
	}
	return holder.Range{Offset: lost[rand.IntN(inData)] * extentSize, Length: extentSize}
}

// goal returns the order for the holder of a device that is ready.
func (v *volume) goal(want *blockpb.Desired, status *replica.Status) holder.Goal {
	report := &v.mount.report
	switch size := status.State.Size; {
	case !v.room.isKnown:
		return holder.Wait
	case !status.State.Formatted && !report.Formatted:
		return holder.Format
	case !status.State.Formatted:
		v.replica.MarkFormatted()
		signalAfterCommit(v.wake)
		return holder.Wait
	case want.GetMount() && report.Mounted && report.Size == size:
		v.grow(&status.State, report)
	}

	return holder.Mount
}

// signalAfterCommit spares a step the wait for the next tick, since a commit usually takes only a moment.
func signalAfterCommit(wake chan struct{}) {
	time.AfterFunc(50*time.Millisecond, func() { signal(wake) })
}

func (v *volume) requestHolder() {
	h := &v.mounts
	if time.Since(h.requested) < holderInterval {
		return
	}

	h.requested = time.Now()
	// A host with a broken policy file still mounts the volumes that it knows, which clears the problem.
	if refusal := v.daemon.mountRefusal(); refusal != nil {
		h.problem = fmt.Errorf("%w: %w", errRefused, refusal)
	} else if errors.Is(h.problem, errRefused) {
		h.problem = nil // the mount may take long for another reason
	}

	if link := v.daemon.mountd.Load(); link != nil {
		go func() { _ = link.conn.Send(holder.Order{Group: v.group}) }() // repeated until a holder connects
	}
}

var (
	errRefused = errors.New("cannot mount") // mountd is absent, or has reported a problem
	errAborted = errors.New("the mount was aborted")
)

// await repeats a request to the device until it no longer has to wait. The caller holds the mutex.
func (m *mount) await(request func(*replica.Device) error) error {
	v := m.volume
	for !m.aborted {
		if v.replica != nil {
			if err := request(m.device); err != replica.ErrWait {
				return err
			}
		}
		v.changed.Wait()
	}

	return errAborted
}

func (m *mount) do(request func(*replica.Device) error) error {
	m.volume.mutex.Lock()
	defer m.volume.mutex.Unlock()
	return m.await(request)
}

// change executes a request that the next flush must cover.
func (m *mount) change(request func(*undo.Log) error) error {
	h, err := m.awaitHistory()
	if err != nil {
		return err
	}
	err = h.serve(request)

	m.volume.mutex.Lock()
	defer m.volume.mutex.Unlock()
	m.changes++
	return err
}

// runUnlocked releases the mutex while it reads from the disk, so that other reads, commits and heartbeats continue.
func (v *volume) runUnlocked(reading *store.Reading) {
	v.mutex.Unlock()
	defer v.mutex.Lock()
	reading.Run()
}

func (m *mount) Read(p []byte, offset int64) error {
	h, err := m.awaitHistory()
	if err != nil {
		return err
	}

	for start := time.Now(); time.Since(start) < replica.RepairWait; {
		err = h.serve(func(log *undo.Log) error { return log.Read(p, offset) })
		if undo.IsLoss(err) && h.isSalvaging.Load() {
			_, err = h.readStored(p, offset)
		}
		if damage, isDamaged := errors.AsType[*undo.DamageError](err); !isDamaged || damage.IsPermanent {
			return err
		}
	}

	// A process that waits for this read cannot be killed.
	m.volume.do(func() { m.volume.mounts.problem = replica.ErrRepairing })
	m.abort()
	return errAborted
}

// fetch reads from the replicated device. It returns an *undo.DamageError if a sector is lost, or is not repaired in time.
func (m *mount) fetch(p []byte, offset int64, timeout time.Duration) error {
	var noticed time.Time // a wait for an election does not count as one for the repair
	return m.do(func(d *replica.Device) error {
		reading, err := d.BeginRead(p, offset)
		if err != nil {
			return err
		}

		m.volume.runUnlocked(reading)
		if m.aborted {
			_ = reading.Finish() // only releases it
			return errAborted
		}
		if m.volume.replica == nil || m.device != d { // the replica was closed meanwhile
			return replica.ErrWait
		}

		err = d.FinishRead(reading)
		if err != replica.ErrRepairing && err != replica.ErrLost {
			return err
		}

		noticed = cmp.Or(noticed, time.Now())
		if err == replica.ErrRepairing && time.Since(noticed) < timeout {
			return replica.ErrWait
		}
		return &undo.DamageError{Sectors: reading.Bad, IsPermanent: err == replica.ErrLost}
	})
}

func (m *mount) Write(p []byte, offset int64) error {
	return m.change(func(log *undo.Log) error { return log.Write(p, offset) })
}

func (m *mount) Zero(offset, length int64) error {
	return m.change(func(log *undo.Log) error { return log.Zero(offset, length) })
}

func (m *mount) nextAllocated(offset int64) (next int64, err error) {
	err = m.do(func(d *replica.Device) (err error) {
		next, err = d.NextData(offset)
		return err
	})
	return next, err
}

func (m *mount) Size() (size int64, err error) {
	err = m.do(func(d *replica.Device) (err error) {
		size, err = d.Size()
		return err
	})
	return size, err
}

func (m *mount) Flush() error {
	start := time.Now()
	m.volume.mutex.Lock()
	defer m.volume.mutex.Unlock()

	// The kernel flushes a file while it attaches it to a loop device. If that waited for a majority, so would everything
	// else on the host that looks for a free loop device, including the mounts of other volumes.
	changes := m.changes
	if changes == m.flushed && !m.aborted {
		return nil
	}

	err := m.flushDevice()
	if err == nil {
		m.flushed = max(m.flushed, changes)
	}

	m.flushTime += (time.Since(start) - m.flushTime) / 16
	return err
}

// flushDevice waits until all that is staged is durable. The caller holds the mutex.
func (m *mount) flushDevice() error {
	var ticket uint64
	err := m.await(func(d *replica.Device) (err error) {
		ticket, err = d.Flush()
		return err
	})
	if err != nil {
		return err
	}
	return m.await(func(d *replica.Device) error { return d.Flushed(ticket) })
}
