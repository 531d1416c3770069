// Package volumed stores, snapshots and replicates the volumes of one cell.
//
// meshd decides which cell owns a volume group and carries the streams between cells. volumed trusts neither meshd nor
// its peers with a path: group names are validated, and package snapshot confines everything else to the group's
// directory. Each group has one goroutine for its storage and one for meshd's votes, so that neither a vote nor a lease
// waits for a snapshot.
package volumed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/internal/background"
	"colloid.net/internal/diskbudget"
	"colloid.net/internal/helper"
	"colloid.net/internal/policyfile"
	"colloid.net/internal/ratelog"
	"colloid.net/internal/version"
	"colloid.net/internal/workload"
	"colloid.net/ipc/fence"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/disk"
)

// Daemon implements helper.Handler.
type Daemon struct {
	ctx      context.Context
	cancel   context.CancelFunc
	workers  sync.WaitGroup
	process  *helper.Process
	listener io.Closer
	changed  chan struct{}
	policy   atomic.Pointer[Policy]
	streams  atomic.Int32
	checking sync.Mutex // held during OPERATION_VERIFY

	// The rest is guarded by process.Do.
	file        *policyfile.File[Policy]
	session     *helper.Session
	groups      map[string]*group
	syncVolumes map[string]*syncVolume // by group
	openings    map[subject]*opening
	sent        map[string]*volumepb.Status
	sentHost    *volumepb.Host
	dials       map[uint64]chan *os.File
	lastDial    uint64
}

// Open loads the groups in the helper's directory and starts to serve shims.
func Open(p *helper.Process) (*Daemon, error) {
	d := &Daemon{process: p, changed: make(chan struct{}, 1), file: policyfile.Open(p.Policy, ParsePolicy),
		groups: map[string]*group{}, syncVolumes: map[string]*syncVolume{}, dials: map[uint64]chan *os.File{}}
	d.openings = map[subject]*opening{}
	d.ctx, d.cancel = context.WithCancel(context.Background())
	d.Tick()

	p.Release = d.release
	if err := d.load(); err != nil {
		d.cancel()
		return nil, err
	}

	d.workers.Go(func() {
		for d.wait(d.changed, time.Hour) {
			p.Do(d.flush)
		}
	})

	return d, nil
}

func (d *Daemon) load() error {
	root, groups := d.process.Directory, fence.GroupDirectory(d.process.Directory, "")

	// Host processes reach their volumes through these directories.
	if err := os.MkdirAll(groups, 0o711); err != nil {
		return err
	}
	if err := errors.Join(os.Chmod(root, 0o711), os.Chmod(groups, 0o711)); err != nil {
		return err
	}

	entries, err := os.ReadDir(groups)
	if err != nil {
		return err
	}

	for _, entry := range entries {
		if name := entry.Name(); workload.ValidVolumeGroup(name) {
			d.groups[name], err = openGroup(d, name)
			if err != nil {
				return fmt.Errorf("open volume %s: %w", name, err)
			}
		} else if filepath.Ext(name) == deletedSuffix {
			d.emptyTrash(filepath.Join(groups, name))
		}
	}

	d.tidyHistories()
	d.listener, err = fence.Listen(root, d.serveUser)
	if err != nil {
		return fmt.Errorf("listen for workloads: %w", err)
	}
	return nil
}

// emptyTrash deletes a directory that has been renamed for deletion, in the background.
func (d *Daemon) emptyTrash(path string) {
	d.process.Cleanups.Go(path, func() error { return disk.RemoveAll(path) })
}

// discard deletes a directory, if it exists. A rename comes first, so that a crash cannot leave a part of it.
func (d *Daemon) discard(directory string) error {
	if _, err := os.Lstat(directory); errors.Is(err, os.ErrNotExist) {
		return nil
	}

	d.process.Audit.Flush()
	trash := fmt.Sprintf("%s.%d%s", directory, time.Now().UnixNano(), deletedSuffix)
	err := disk.Rename(directory, trash, 0)
	d.emptyTrash(trash) // even after an error, which may be that of the sync
	return err
}

// Close stops all work. Running instances keep their lease.
func (d *Daemon) Close() {
	d.listener.Close()
	d.cancel()
	d.workers.Wait()
}

// releaseTimeout bounds how long a host's shutdown waits for replication.
const releaseTimeout = 45 * time.Second

// release commits a last snapshot of each group that this cell owns. At a host's shutdown the instances have already
// stopped, so another cell can take over at once and nothing is lost.
func (d *Daemon) release() {
	ctx, cancel := context.WithTimeout(d.ctx, releaseTimeout)
	defer cancel()

	var flushes sync.WaitGroup
	d.process.Do(func() {
		for _, g := range d.groups {
			flushes.Go(func() {
				if err := g.flush(ctx); err != nil {
					slog.Warn("stopping without a committed final snapshot", "volume", g.name, "error", err)
				}
				g.handOver(ctx)
			})
		}
	})

	flushes.Wait()
}

// wait waits for a signal or a timeout, and reports whether the daemon is still running.
func (d *Daemon) wait(c chan struct{}, timeout time.Duration) bool {
	select {
	case <-c:
	case <-time.After(timeout):
	case <-d.ctx.Done():
	}
	return d.ctx.Err() == nil
}

func (d *Daemon) group(name string) (g *group) {
	d.awaitOpening(subject{group: name})
	d.process.Do(func() { g = d.groups[name] })
	return g
}

func (d *Daemon) serveUser(conn fence.Conn) {
	defer conn.Close()
	defer context.AfterFunc(d.ctx, func() { conn.Close() })()

	var attach fence.Attach
	if conn.Receive(&attach, 5*time.Second) != nil {
		return
	}

	if g := d.group(attach.Name()); g != nil {
		g.users.serve(conn, &attach)
	} else {
		_ = conn.Send(&fence.Order{Kill: true}) // the connection closes either way
	}
}

// Connected implements helper.Handler.
func (d *Daemon) Connected(s *helper.Session) {
	d.session, d.sent, d.sentHost = s, map[string]*volumepb.Status{}, nil
	for _, v := range d.syncVolumes {
		v.reported = nil
	}
	d.flush()
}

// Disconnected implements helper.Handler.
func (d *Daemon) Disconnected(*helper.Session, error) { d.session = nil }

// Tick implements helper.Handler.
func (d *Daemon) Tick() {
	d.file.Refresh()
	policy := d.file.Policy()
	policy.Delete = policy.Delete && d.file.Err() == nil
	d.policy.Store(&policy)
	d.flush()
}

// Handle implements helper.Handler.
func (d *Daemon) Handle(s *helper.Session, command *volumepb.Command) error {
	if connect := command.GetConnect(); connect != nil {
		return d.connect(s, connect)
	}
	if want := command.GetHistory(); want != nil {
		return d.desireHistory(s, want)
	}

	want := command.GetDesired()
	if !workload.ValidVolumeGroup(want.GetGroup()) {
		return errors.New("invalid command")
	}

	tooLarge := len(want.State) > stateMax || len(want.Peers) > 2*workload.ReplicationFactorMax
	knownRole := volumepb.Role_name[int32(want.Role)] != ""
	if tooLarge || !knownRole {
		return errors.New("invalid command")
	}

	d.desireGroup(s, want)
	return nil
}

// desireGroup handles a valid command of meshd.
func (d *Daemon) desireGroup(s *helper.Session, want *volumepb.Desired) {
	g := d.groups[want.Group]
	if g == nil {
		d.createGroup(s, want)
		return
	}

	// The entry is queued first, because the worker waits for the audit log before it acts on the role.
	if g.isNewRole(want) {
		var refusal error
		if want.Role == volumepb.Role_ROLE_DELETE || want.Role == volumepb.Role_ROLE_RETIRE {
			refusal = d.mayDelete()
		}
		s.Audit(fmt.Sprintf("volume %s: %v in epoch %d", want.Group, want.Role, want.Epoch), refusal)
	}

	g.desire(want)
}

// createGroup creates a group in the background, and then applies the command.
func (d *Daemon) createGroup(s *helper.Session, want *volumepb.Desired) {
	if o := d.openings[subject{group: want.Group}]; o != nil {
		// The command replaces the one that waits, except for the parts that it leaves unchanged.
		if len(want.State) == 0 {
			want.State = o.group.State
		}
		if want.Lease < 0 {
			want.Lease = o.group.Lease
		}
		o.group = want
		return
	}

	// Until meshd has heard that a group is gone, its commands still describe the old one.
	if len(want.State) == 0 || want.Role != volumepb.Role_ROLE_HOLD {
		return
	}

	refusal := d.refusal()
	s.Audit("create volume "+want.Group, refusal)
	if refusal != nil {
		return
	}

	var g *group
	o := &opening{group: want}
	d.open(subject{group: want.Group}, o, func() (err error) {
		g, err = openGroup(d, want.Group)
		return err
	}, func(err error) {
		if err != nil {
			s.Audit("create volume "+want.Group, err) // meshd repeats its command
			return
		}

		d.groups[want.Group] = g
		d.desireGroup(s, o.group)
	})
}

// refusal returns the reason why the host accepts no new group.
func (d *Daemon) refusal() error {
	policy := d.file.Policy()
	if d.file.Err() != nil {
		return errors.New("volumed's policy file or audit journal is unusable")
	}
	if len(d.groups)+d.countOpenings(false) >= policy.Groups {
		return fmt.Errorf("the host policy allows %d volumes", policy.Groups)
	}
	return cmp.Or(d.process.Admit(), disk.CheckSpace(d.process.Directory, 0, policy.Reserve))
}

func (d *Daemon) mayDelete() error {
	if !d.policy.Load().Delete {
		return errors.New("the host policy does not allow deleting volumes")
	}
	return nil
}

// advertisedRoom returns the value of volumepb.Host.RoomMib.
func (d *Daemon) advertisedRoom() *uint32 {
	space, err := diskbudget.Measure(d.process.Directory)
	if err != nil {
		ratelog.Warn("cannot measure the free space, so the host reports none", "error", err)
		return nil
	}
	if space.Total == 0 {
		return nil
	}

	room := space.Free - disk.Reserve(space, d.file.Policy().Reserve)
	return new(diskbudget.Advertise(room, d.sentHost.GetRoomMib()))
}

// flush sends meshd everything that has changed.
func (d *Daemon) flush() {
	if d.session == nil {
		return
	}

	d.flushHistories()
	listed := d.sentHost != nil || len(d.openings) == 0 // a new meshd must not take a group that is being created for missing
	for name, g := range d.groups {
		status, settled := g.report()
		if d.sentHost == nil && !settled {
			listed = false // a new meshd must not act on a vote that is about to be overwritten
			continue
		}
		if !proto.Equal(status, d.sent[name]) &&
			!d.session.Send(&volumepb.Event{Body: &volumepb.Event_Status{Status: status}}) {
			return
		}
		d.sent[name] = status
		if status.Absent {
			delete(d.groups, name)
			delete(d.sent, name)
		}
	}

	host := &volumepb.Host{Software: version.String(), Refusal: describe(d.refusal()),
		PolicyError: describe(d.file.Err()), RoomMib: d.advertisedRoom(),
		CleanupError: describe(d.process.Cleanups.Err(background.AlarmAfter))}
	if listed && !proto.Equal(host, d.sentHost) && d.session.Send(&volumepb.Event{Body: &volumepb.Event_Host{Host: host}}) {
		d.sentHost = host
	}
}
