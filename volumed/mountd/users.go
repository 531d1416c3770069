package mountd

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/fence"
	"colloid.net/volumed/holder"
)

// users tracks the workloads that use a mount, and passes the lease to their shims. See package fence.
type users struct {
	changed chan struct{} // signalled when a user disconnects or the reservation changes
	queries chan struct{} // signalled when blockd should confirm that the device works

	mutex    sync.Mutex
	updated  sync.Cond // signalled by update, which runs at least every second during a query
	order    fence.Order
	working  int64 // the time until which the device counts as working
	admit    bool
	reserved bool // volumed has the volume, or waits for the workloads to stop
	hasHost  bool // a live directory has the volume, or is about to get it
	wasUsed  bool // the mount has had a user or a reservation
	shims    map[fence.Conn]user
}

// user is runnerd, or the shim of a workload.
type user struct {
	pid  int64         // of the workload; 0 for runnerd
	wake chan struct{} // signals a new order
}

func newUsers(token uint64) *users {
	u := &users{changed: make(chan struct{}, 1), queries: make(chan struct{}, 1),
		order: fence.Order{Token: token}, shims: map[fence.Conn]user{}}
	u.updated.L = &u.mutex
	return u
}

func notify(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// update extends the lease, and sets whether runnerd may prepare new instances.
func (u *users) update(order holder.Order, admit bool) {
	u.mutex.Lock()
	defer u.mutex.Unlock()

	u.admit = admit
	u.working = max(u.working, cmp.Or(order.ShortLease, order.Lease))
	u.updated.Broadcast()
	if order.Lease > u.order.Lease {
		u.order.Lease = order.Lease
		for _, each := range u.shims {
			notify(each.wake)
		}
	}
}

// kill tells each shim to kill its workload. A shim that misses this pauses its workload when the lease expires.
func (u *users) kill() {
	u.mutex.Lock()
	defer u.mutex.Unlock()
	u.order.Kill = true
	for conn := range u.shims {
		_ = conn.Send(&u.order)
	}
}

func (u *users) unused() bool {
	u.mutex.Lock()
	defer u.mutex.Unlock()
	return len(u.shims) == 0 && !u.reserved && !u.hasHost
}

func (u *users) neverUsed() bool {
	u.mutex.Lock()
	defer u.mutex.Unlock()
	return !u.wasUsed
}

// areStranded reports whether the mount has users, but no workload that could continue. A killed process that waits for the
// mount cannot die, and runnerd cannot end a flush. Either would hold up a shutdown.
func (u *users) areStranded() bool {
	u.mutex.Lock()
	defer u.mutex.Unlock()

	for _, each := range u.shims {
		if each.pid != 0 && !isDying(each.pid) {
			return false
		}
	}
	return len(u.shims) > 0
}

// isDying reports whether a process is gone, has given up its memory, or has a pending SIGKILL. See proc_pid_status(5).
func isDying(pid int64) bool {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return errors.Is(err, os.ErrNotExist)
	}

	hasMemory := false
	for line := range strings.Lines(string(status)) {
		switch name, value, _ := strings.Cut(line, ":"); name {
		case "VmSize":
			hasMemory = true
		case "SigPnd", "ShdPnd":
			pending, _ := strconv.ParseUint(strings.TrimSpace(value), 16, 64)
			if pending&(1<<(unix.SIGKILL-1)) != 0 {
				return true
			}
		}
	}
	return !hasMemory
}

// exist reports whether a workload or a live directory has the volume.
func (u *users) exist() bool {
	u.mutex.Lock()
	defer u.mutex.Unlock()
	return len(u.shims) > 0 || u.hasHost
}

// admitHost makes the host a user until dismissHost. It reports false while volumed wants the volume.
func (u *users) admitHost() bool {
	u.mutex.Lock()
	defer u.mutex.Unlock()

	if !u.reserved {
		u.hasHost = true
		u.wasUsed = true
	}
	return !u.reserved
}

func (u *users) dismissHost() {
	u.mutex.Lock()
	defer u.mutex.Unlock()
	u.hasHost = false
}

// reserve keeps new instances out and the volume mounted until unreserve. It fails unless the volume is open.
func (u *users) reserve() bool {
	u.mutex.Lock()
	defer u.mutex.Unlock()
	u.reserved = u.admit
	u.wasUsed = true
	notify(u.changed)
	return u.reserved
}

// exclude is like reserve, but also works for a volume that could not be mounted.
func (u *users) exclude() {
	u.mutex.Lock()
	defer u.mutex.Unlock()
	u.reserved = true
	u.wasUsed = true
	notify(u.changed)
}

func (u *users) unreserve() {
	u.mutex.Lock()
	defer u.mutex.Unlock()
	u.reserved = false
	notify(u.changed)
}

func (u *users) isReserved() bool {
	u.mutex.Lock()
	defer u.mutex.Unlock()
	return u.reserved
}

func (u *users) current() fence.Order {
	u.mutex.Lock()
	defer u.mutex.Unlock()
	return u.order
}

// queryTimeout is how long the answer to runnerd waits for blockd.
const queryTimeout = time.Second

// orderForRunnerd returns the current order. If only a long lease is left, it asks blockd whether the device works. Without
// a confirmation the order shows a pause, in which failed health checks do not count.
func (u *users) orderForRunnerd() fence.Order {
	u.mutex.Lock()
	defer u.mutex.Unlock()

	asked := fence.Now()
	if u.working <= asked {
		notify(u.queries)
	}
	for u.working <= asked {
		if time.Duration(fence.Now()-asked) >= queryTimeout {
			paused := u.order
			paused.Freeze = fence.Forever
			return paused
		}
		u.updated.Wait()
	}

	return u.order
}

// add admits runnerd while the volume is open, and a shim if runnerd prepared its instance on this very mount.
func (u *users) add(conn fence.Conn, attach *fence.Attach, wake chan struct{}) bool {
	u.mutex.Lock()
	defer u.mutex.Unlock()

	admitted := attach.Token == u.order.Token
	if attach.PID == 0 {
		admitted = u.admit && !u.reserved && u.order.Lease > fence.Now()
	}
	if admitted {
		u.shims[conn] = user{attach.PID, wake}
		u.wasUsed = true
	}

	return admitted
}

// serve handles one connection until it closes.
func (u *users) serve(conn fence.Conn) {
	defer conn.Close()

	var attach fence.Attach
	if conn.Receive(&attach, 5*time.Second) != nil {
		return
	}

	wake := make(chan struct{}, 1)
	wake <- struct{}{}
	if !u.add(conn, &attach, wake) {
		_ = conn.Send(&fence.Order{Kill: true}) // the connection closes either way
		return
	}

	go func() {
		if attach.PID == 0 { // runnerd reads only one order
			_ = conn.Send(new(u.orderForRunnerd()))
			return
		}

		for range wake {
			// A stopped shim misses some orders, but still counts as a user.
			_ = conn.Send(new(u.current()))
		}
	}()

	for frozen := (fence.Frozen{}); conn.Receive(&frozen, 0) == nil; {
	}

	u.mutex.Lock()
	delete(u.shims, conn)
	u.mutex.Unlock()
	close(wake)
	notify(u.changed)
}
