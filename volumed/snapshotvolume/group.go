package snapshotvolume

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/internal/workload"
	"colloid.net/ipc/fence"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/filereplica"
	"colloid.net/volumed/volume"
)

const (
	stateMax = 1024
	// handOverTimeout is how long meshd has to begin moving a group off a host that shuts down.
	handOverTimeout = 2 * time.Second
)

// group is the state of a volume group that its goroutines share.
type group struct {
	host            *volume.Host
	name, directory string
	replica         *filereplica.Replica
	users           *users
	wake, unsaved   chan struct{}
	jobs            chan func(context.Context, *worker)
	filling         chan struct{} // has an element while a fill runs
	exited          atomic.Bool   // an instance has exited since the last snapshot
	saving          sync.Mutex    // held while the state file is written or the directory is deleted

	mutex     sync.Mutex
	want      *volumepb.Desired
	role      context.Context // cancelled when the role, the epoch or the owner changes
	cancel    context.CancelFunc
	status    *volumepb.Status
	saveError error
}

func openGroup(host *volume.Host, name string) (_ *group, err error) {
	g := &group{host: host, name: name, directory: fence.GroupDirectory(host.Process.Directory, name),
		wake: make(chan struct{}, 1), unsaved: make(chan struct{}, 1), jobs: make(chan func(context.Context, *worker)),
		filling: make(chan struct{}, 1), want: &volumepb.Desired{}, status: &volumepb.Status{Group: name}}
	g.replica, err = filereplica.Open(g.directory)
	if err != nil {
		return nil, err
	}

	left := func() { g.exited.Store(true); volume.Signal(g.wake) }
	g.users, err = loadUsers(filepath.Join(g.directory, "users"), g.replica.Token(), left)
	if err != nil {
		return nil, err
	}
	g.status.State, err = disk.ReadRecord(filepath.Join(g.directory, "state"))
	if err != nil {
		g.replica.Note("%v", err)
	}

	g.role, g.cancel = context.WithCancel(host.Context)
	w := &worker{group: g, want: g.want}
	w.publish()
	host.Go(w.run)
	host.Go(g.replica.Tidy)
	host.Go(g.saveStates)
	return g, nil
}

// isNewRole reports whether a command begins a new role. The caller is in Process.Do, outside which g.want never changes.
func (g *group) isNewRole(want *volumepb.Desired) bool {
	return want.Role != g.want.Role || want.Epoch != g.want.Epoch || want.Owner != g.want.Owner
}

// desire applies a command. The lease takes effect before the state is saved.
func (g *group) desire(want *volumepb.Desired) {
	g.mutex.Lock()
	defer g.mutex.Unlock()

	changed := g.isNewRole(want)
	if changed {
		g.cancel()
		g.role, g.cancel = context.WithCancel(g.host.Context)
		g.status.Open, g.status.Served = 0, 0
		g.host.Changed()
	}

	g.users.update(func() {
		if want.Lease >= 0 {
			g.users.order.Lease = want.Lease
		}
		g.users.order.Kill = want.Role >= volumepb.Role_ROLE_FOLLOW
		g.users.admit = g.users.admit && !changed
	})
	want.Lease = 0
	if len(want.State) == 0 {
		want.State = g.want.State
	}

	if !proto.Equal(want, g.want) {
		g.want = want
		volume.Signal(g.wake)
		volume.Signal(g.unsaved)
	}
}

// update changes the status under the lock.
func (g *group) update(change func(*volumepb.Status)) {
	g.mutex.Lock()
	defer g.mutex.Unlock()
	before := proto.Clone(g.status)
	change(g.status)
	g.users.update(func() { g.users.admit = g.status.Open != 0 && !g.status.Replacing && !g.status.Closing })
	if !proto.Equal(before, g.status) {
		g.host.Changed()
	}
}

func (g *group) saved() bool {
	return len(g.want.State) == 0 || bytes.Equal(g.want.State, g.status.State)
}

// report returns the status, and whether no write of the state is in progress.
func (g *group) report() (status *volumepb.Status, settled bool) {
	g.mutex.Lock()
	defer g.mutex.Unlock()
	status = proto.CloneOf(g.status)
	status.Pristine = g.users.isPristine()
	status.AtRest = g.users.isAtRest() && !status.Replacing
	status.Lease = g.users.lease()
	status.Problem = cmp.Or(volume.Describe(g.saveError), status.Problem)
	return status, g.saved() || g.saveError != nil || status.Absent
}

func interval(want *volumepb.Desired) time.Duration {
	return time.Duration(min(cmp.Or(want.EverySeconds, workload.VolumeEveryDefault), workload.VolumeEveryMax)) * time.Second
}

func (g *group) saveStates() {
	for absent := false; !absent && g.host.Wait(g.unsaved, 5*time.Second); {
		g.saving.Lock()
		g.mutex.Lock()
		state, saved, first := g.want.State, g.saved(), len(g.status.State) == 0
		absent = g.status.Absent
		g.mutex.Unlock()
		if !saved && !absent {
			err := disk.WriteRecord(filepath.Join(g.directory, "state"), state)
			if err == nil && first {
				err = errors.Join(disk.Sync(filepath.Dir(g.directory)), disk.Sync(g.host.Process.Directory))
			}

			g.update(func(status *volumepb.Status) {
				g.saveError = err
				if err == nil {
					status.State = state
				}
			})
		}

		g.saving.Unlock()
	}
}

// flush snapshots an open group and waits until that is committed, or the lease shows that no majority is left.
func (g *group) flush(ctx context.Context) error {
	if status, _ := g.report(); status.Open == 0 {
		return nil
	}

	err := g.do(ctx, func(ctx context.Context, w *worker) error {
		return w.usingReserve(func() error { return w.snapshot(ctx, w.freeze, volume.Scheduled) })
	})
	for head := g.replica.Head(); err == nil; time.Sleep(20 * time.Millisecond) {
		var committed, leased bool
		g.update(func(*volumepb.Status) { committed = bytes.Equal(g.want.Committed, head.ID[:]) })
		g.users.update(func() { leased = g.users.order.Lease > fence.Now() })
		if committed {
			return nil
		}
		head = g.replica.Head()
		err = ctx.Err()
		if !leased {
			err = errors.New("the other replicas do not answer")
		}
	}

	return err
}

// handOver offers an open group whose instances have exited to the other replicas, and waits until one of them owns
// it or meshd has declined.
func (g *group) handOver(ctx context.Context) {
	var closing bool
	g.update(func(status *volumepb.Status) {
		closing = status.Open != 0 && len(g.want.Peers) > 0 && g.users.unused()
		status.Closing = closing
	})

	for active := time.Now(); closing && ctx.Err() == nil && time.Since(active) < handOverTimeout; {
		time.Sleep(20 * time.Millisecond)
		g.mutex.Lock()
		// meshd announces the new owner when it hears that the state is saved, so the last wait is not in vain.
		if g.want.Role == volumepb.Role_ROLE_SEAL || !g.saved() {
			active = time.Now()
		}
		g.mutex.Unlock()
	}
}

// remove deletes the whole group.
func (g *group) remove() error {
	g.saving.Lock()
	defer g.saving.Unlock()
	if err := g.host.Discard(g.directory); err != nil {
		return err
	}
	g.update(func(status *volumepb.Status) { status.Absent = true })
	return nil
}

func (g *group) live() string { return filepath.Join(g.directory, "live") }

// withPeer runs work with a stream to the group's replica on another cell.
func (g *group) withPeer(ctx context.Context, cell uint64, work func(filereplica.Peer) error) error {
	return g.host.WithPeer(ctx, filereplica.Peer{Group: g.name, Cell: cell}, work)
}
