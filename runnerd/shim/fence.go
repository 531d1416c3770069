package shim

import (
	"errors"
	"io/fs"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/fence"
	"colloid.net/runnerd/cgroup"
	"colloid.net/runnerd/procfs"
	"colloid.net/runnerd/record"
)

const (
	fileVolume = "volume"
	// fenceInterval is the time between attempts to freeze or kill the workload, or to reach volumed.
	fenceInterval = 200 * time.Millisecond
)

// UseVolume makes the shims of the instance in directory attach to a volume group. volumed is that helper's state
// directory, and token comes from its fence.Order.
func UseVolume(directory, volumed, group string, token uint64) error {
	r := record.Record{}
	r.Set("volumed", volumed)
	r.Set("group", group)
	r.SetUint("token", token)
	return record.Keep(filepath.Join(directory, fileVolume), r)
}

// fencer freezes the workload during snapshots and whenever the cell's lease on its volumes has expired.
type fencer struct {
	*shim
	volume record.Record
	conn   fence.Conn
	order  fence.Order
	orders chan fence.Order // those of conn, or nil; closed when conn fails
	timer  *bootTimer
	isLate bool // see shim.late

	// deadline makes the kernel hold back the workload's answers after the lease, even if the workload runs before the
	// shim does. It is nil on a host without cgroup v2, and without root.
	deadline *cgroup.SendDeadline
}

// attachVolume registers the workload with volumed, if it has volumes. A new workload must not run unless this
// succeeds. One that already runs stays frozen until volumed answers.
func (s *shim) attachVolume() error {
	r, err := record.Load(s.path(fileVolume))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}

	timer, err := newBootTimer()
	if err != nil {
		return err
	}

	f := &fencer{shim: s, volume: r, timer: timer}
	for !s.config.Watch && f.order.Lease <= fence.Now() {
		if f.conn.File == nil {
			f.conn, f.order, err = fence.Open(r.Get("volumed"), r.Get("group"), s.workload.PID, r.Uint("token"))
		} else if f.conn.Receive(&f.order, 5*time.Second) != nil {
			err = errors.New("the lease on its volumes has expired")
		}
		if err != nil {
			return err
		}
	}

	f.deadline, _ = s.config.Cgroup.LimitSending() // without it, freezing the workload is the only fence
	f.moveDeadline()

	go f.run()
	return nil
}

func (f *fencer) moveDeadline() {
	if f.deadline != nil {
		_ = f.deadline.Set(f.order.Lease) // updating an array cannot fail
	}
}

func (f *fencer) run() {
	tree := procfs.Tree{Session: f.workload.PID, Root: f.workload, Adopter: f.self, Keep: f.self.PID}
	var thaw func()
	var confirmed int64
	diedFrozen := func() bool { return thaw != nil && !f.workload.Alive() }

	for {
		// A shim that waits for a hung disk cannot exit, and its connection would keep the volumes on this host.
		if f.isLate {
			f.config.Cgroup.Kill()
			if len(tree.Members()) == 0 && len(f.config.Cgroup.Members()) == 0 {
				f.conn.Close()
				return
			}
			tree.Signal(unix.SIGKILL)
		}

		now, wait := fence.Now(), fenceInterval
		switch {
		case f.order.Kill || diedFrozen():
			if f.order.Kill && f.workload.Alive() {
				f.interrupt()
			}
			f.config.Cgroup.Kill()
			tree.Signal(unix.SIGKILL)
			_ = f.config.Cgroup.Thaw() // with cgroup v1, a frozen process does not die
		case now >= f.order.Lease || now < f.order.Freeze:
			// Freezing again in every round undoes a SIGCONT from outside.
			stopped, err := f.config.Cgroup.TryFreeze()
			thaw = func() { _ = f.config.Cgroup.Thaw() }
			if err != nil {
				stopped, thaw = tree.Stop(), func() { tree.Signal(unix.SIGCONT) }
			}

			if !stopped {
				wait = time.Millisecond
			} else if now < f.order.Freeze && confirmed != f.order.Freeze {
				confirmed = f.order.Freeze
				_ = f.conn.Send(fence.Frozen{Until: confirmed}) // receive notices a broken connection
			}
		default:
			if thaw != nil {
				thaw()
			}
			thaw = nil
			wait = time.Duration(f.order.Lease - now)
		}

		f.connect()
		if f.isLate || f.orders == nil {
			wait = min(wait, fenceInterval)
		}
		f.receive(now + int64(wait))
	}
}

// connect starts to read orders, unless that has begun or volumed is away.
func (f *fencer) connect() {
	if f.orders != nil {
		return
	}
	if f.conn.File == nil {
		conn, err := fence.Dial(f.volume.Get("volumed"), f.volume.Get("group"), f.workload.PID, f.volume.Uint("token"))
		if err != nil {
			return
		}
		f.conn = conn
	}

	f.orders = make(chan fence.Order)
	go readOrders(f.conn, f.orders)
}

func readOrders(conn fence.Conn, orders chan<- fence.Order) {
	defer close(orders)
	var order fence.Order
	for conn.Receive(&order, 0) == nil {
		orders <- order
	}
}

// receive waits for the next order, at most until the given boot time. Losing volumed cancels a freeze but not the lease.
func (f *fencer) receive(until int64) {
	f.timer.set(until)
	select {
	case <-f.timer.expired:
	case <-f.late:
		f.isLate = true
	case order, isConnected := <-f.orders:
		if !isConnected {
			f.disconnect()
			return
		}

		if order.Lease == fence.Unchanged {
			order.Lease = f.order.Lease
		}
		f.order = order
		f.moveDeadline()
	}
}

func (f *fencer) disconnect() {
	f.conn.Close()
	f.conn = fence.Conn{}
	f.orders = nil
	f.order.Freeze = 0
	time.Sleep(10 * time.Millisecond) // volumed may refuse the next connection too
}
