package snapshotvolume

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/ratelog"
	"colloid.net/ipc/fence"
	"colloid.net/volumed/volume"
)

// freezeTimeout is how long a snapshot waits for instances that are starting or have lost their shim.
const freezeTimeout = 5 * time.Second

var errBusy = errors.New("an instance is starting or its shim does not respond")

// user is an instance that may write to the live directory, or runnerd preparing one.
type user struct {
	process string     // see identify; empty for runnerd
	conn    fence.Conn // zero while the shim is disconnected
	wake    chan struct{}
	frozen  int64
	lease   int64 // in the last order that was sent
}

// users tracks the users of one live directory. Each process also has an empty file in directory, so a restarted
// volumed knows about it before its shim has reconnected.
type users struct {
	directory string
	left      func()

	mutex    sync.Mutex
	list     []*user
	order    fence.Order
	admit    bool
	pristine bool // no instance has used the live directory since this process unpacked it
	state    restState
}

// restState says whether a snapshot holds everything that the users have written.
type restState uint8

const (
	written   restState = iota // a user may have written since the last snapshot began
	capturing                  // a snapshot began without users, and none has attached since
	atRest                     // that snapshot is complete
)

// beginCapture and endCapture enclose a successful snapshot.
func (u *users) beginCapture() {
	u.update(func() {
		u.sweep()
		if len(u.list) == 0 && u.state == written {
			u.state = capturing
		}
	})
}

func (u *users) endCapture() {
	u.update(func() {
		if u.state == capturing {
			u.state = atRest
		}
	})
}

func (u *users) isAtRest() (result bool) {
	u.update(func() { result = u.state == atRest })
	return result
}

func loadUsers(directory string, token uint64, left func()) (*users, error) {
	if err := os.MkdirAll(directory, 0o700); err != nil {
		return nil, err
	}

	u := &users{directory: directory, left: left, order: fence.Order{Token: token, Lease: fence.Unchanged}}
	entries, err := os.ReadDir(directory)
	for _, entry := range entries {
		u.list = append(u.list, &user{process: entry.Name()})
	}

	return u, err
}

var bootID = sync.OnceValue(func() string {
	id, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return string(bytes.TrimSpace(id))
})

// identify returns a name that no other process has, or "" if the process has exited.
func identify(pid int) string {
	if pid <= 0 || unix.Kill(pid, 0) == unix.ESRCH {
		return ""
	}

	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid)) // unreadable with hidepid
	started := ""
	if fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:])); len(fields) > 19 {
		started = fields[19]
		if fields[0] == "Z" {
			return ""
		}
	}

	return fmt.Sprintf("%d-%s-%s", pid, started, bootID())
}

// update changes the order or the admission under the lock, and notifies the shims.
func (u *users) update(change func()) {
	u.mutex.Lock()
	defer u.mutex.Unlock()
	before := u.order
	change()
	if u.order != before {
		for _, each := range u.list {
			volume.Signal(each.wake)
		}
	}
}

// sweep forgets the users that have exited. The caller holds the lock.
func (u *users) sweep() {
	u.list = slices.DeleteFunc(u.list, func(each *user) bool {
		if each.conn.File != nil || each.process == "" {
			return each.conn.File == nil
		}

		var pid int
		_, _ = fmt.Sscanf(each.process, "%d-", &pid)
		if identify(pid) == each.process {
			return false
		}

		go os.Remove(filepath.Join(u.directory, each.process))
		return true
	})
}

func (u *users) unused() (unused bool) {
	u.update(func() { u.sweep(); unused = len(u.list) == 0 })
	return unused
}

func (u *users) isPristine() (pristine bool) {
	u.update(func() { pristine = u.pristine })
	return pristine
}

// lease returns the value of volumepb.Status.Lease.
func (u *users) lease() (lease int64) {
	u.update(func() {
		u.sweep()
		lease = u.order.Lease
		for _, each := range u.list {
			if each.conn.File == nil {
				lease = 0
			} else if each.process != "" {
				lease = min(lease, each.lease)
			}
		}
	})

	return lease
}

func (u *users) attach(added *user, token uint64) bool {
	u.mutex.Lock()
	defer u.mutex.Unlock()

	u.sweep()
	open := u.admit && u.order.Freeze == 0 && u.order.Lease > fence.Now()
	if added.process != "" {
		// Accept only a shim that is reconnecting, or one whose launch was already admitted.
		expected := slices.ContainsFunc(u.list, func(other *user) bool {
			return other.process == added.process || other.process == ""
		})
		open = token == u.order.Token && (open || expected)
	}

	if open {
		u.state = written
		u.pristine = u.pristine && added.process == ""
		u.list = append(slices.DeleteFunc(u.list, func(other *user) bool {
			return added.process != "" && other.process == added.process
		}), added)
	}

	return open
}

// serve handles one connection until it closes.
func (u *users) serve(conn fence.Conn, attach *fence.Attach) {
	self := &user{process: identify(int(attach.PID)), conn: conn, wake: make(chan struct{}, 1)}
	unidentified := attach.PID != 0 && self.process == ""
	if unidentified || !u.attach(self, attach.Token) {
		_ = conn.Send(&fence.Order{Kill: true}) // the connection closes either way
		return
	}
	defer u.update(func() {
		close(self.wake)
		self.conn = fence.Conn{}
		self.wake = nil
		if self.process != "" {
			u.left()
		}
	})

	if self.process != "" {
		if err := os.WriteFile(filepath.Join(u.directory, self.process), nil, 0o600); err != nil {
			ratelog.Warn("cannot record a workload, so it may not use its volume yet", "error", err)
			return
		}
	}

	volume.Signal(self.wake)
	go func(wake chan struct{}) {
		for range wake {
			var order fence.Order
			u.update(func() { order = u.order })
			if self.process == "" { // runnerd reads only the first order
				_ = conn.Send(&order)
				return
			}
			if conn.Send(&order) != nil {
				conn.Close()
				return
			}

			u.update(func() { self.lease = order.Lease })
		}
	}(self.wake)

	for frozen := (fence.Frozen{}); conn.Receive(&frozen, 0) == nil; {
		u.update(func() { self.frozen = frozen.Until })
	}
}

// await polls a condition under the lock.
func (u *users) await(ctx context.Context, condition func() bool) error {
	for delay := 200 * time.Microsecond; ctx.Err() == nil; delay = min(2*delay, 20*time.Millisecond) {
		met := false
		u.update(func() { u.sweep(); met = condition() })
		if met {
			return nil
		}
		time.Sleep(delay)
	}
	return context.Cause(ctx)
}

// freeze stops all users for at most limit. See filesnapshot.Freezer.
func (u *users) freeze(ctx context.Context, limit time.Duration) (context.Context, func() error, error) {
	waiting, cancel := context.WithTimeoutCause(ctx, freezeTimeout, errBusy)
	defer cancel()

	var until int64
	err := u.await(waiting, func() bool {
		if !slices.ContainsFunc(u.list, func(each *user) bool { return each.process == "" || each.conn.File == nil }) {
			until = fence.Now() + int64(limit)
			u.order.Freeze = until
		}
		return until != 0
	})
	if err != nil {
		return nil, nil, err
	}

	frozen, release := context.WithTimeout(ctx, limit)
	var confirmed []*user
	running := func(each *user) bool { return each.frozen != until || each.conn.File == nil }

	thaw := func() (err error) {
		release()
		u.update(func() {
			u.order.Freeze = 0
			if fence.Now() >= until {
				err = context.DeadlineExceeded
			} else if slices.ContainsFunc(confirmed, running) {
				err = errBusy
			}
		})

		return err
	}

	err = u.await(frozen, func() bool {
		confirmed = slices.Clone(u.list)
		return !slices.ContainsFunc(confirmed, running)
	})
	if err != nil {
		_ = thaw()
		return nil, nil, fmt.Errorf("the instances did not freeze within %v (raise freeze=, or add --stop to an export): %w", limit, err)
	}

	return frozen, thaw, nil
}
