// Package snapshotvolume is volumed's driver for snapshot volumes.
//
// The owner of a volume group has a live directory, which the driver lends to instances under a lease, and snapshots at intervals.
// The other replicas copy those snapshots. meshd elects the owner, and package filereplica stores the data.
//
// Each group has one goroutine for its storage and one for meshd's votes, so that neither a vote nor a lease waits for a snapshot.
package snapshotvolume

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
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/internal/helper"
	"colloid.net/internal/workload"
	"colloid.net/ipc/fence"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/volume"
)

// Driver implements volume.Driver for snapshot volumes.
type Driver struct {
	host     *volume.Host
	listener io.Closer
	checking sync.Mutex // held during OPERATION_VERIFY

	// The rest is guarded by Process.Do.
	groups   map[string]*group
	openings volume.Openings[*volumepb.Desired]
	sent     map[string]*volumepb.Status
}

// Open loads the groups in the host's directory, and starts to serve shims.
func Open(host *volume.Host) (*Driver, error) {
	d := &Driver{host: host, groups: map[string]*group{}, openings: volume.Openings[*volumepb.Desired]{}}
	if err := d.load(); err != nil {
		return nil, err
	}
	return d, nil
}

// Close stops accepting shims. The groups' work ends with the host.
func (d *Driver) Close() { d.listener.Close() }

func (d *Driver) load() error {
	root, groups := d.host.Process.Directory, fence.GroupDirectory(d.host.Process.Directory, "")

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
			d.groups[name], err = openGroup(d.host, name)
			if err != nil {
				return fmt.Errorf("open volume %s: %w", name, err)
			}
		} else if filepath.Ext(name) == volume.DeletedSuffix {
			d.host.EmptyTrash(filepath.Join(groups, name))
		}
	}

	d.listener, err = fence.Listen(root, d.serveUser)
	if err != nil {
		return fmt.Errorf("listen for workloads: %w", err)
	}
	return nil
}

// releaseTimeout bounds how long a host's shutdown waits for replication.
const releaseTimeout = 45 * time.Second

// Release commits a last snapshot of each group that this cell owns. At a host's shutdown the instances have already
// stopped, so another cell can take over at once and nothing is lost.
func (d *Driver) Release() {
	ctx, cancel := context.WithTimeout(d.host.Context, releaseTimeout)
	defer cancel()

	var flushes sync.WaitGroup
	d.host.Process.Do(func() {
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

func (d *Driver) group(name string) (g *group) {
	d.openings.Await(d.host, name)
	d.host.Process.Do(func() { g = d.groups[name] })
	return g
}

func (d *Driver) serveUser(conn fence.Conn) {
	defer conn.Close()
	defer context.AfterFunc(d.host.Context, func() { conn.Close() })()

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

// Handle implements volume.Driver.
func (d *Driver) Handle(s *helper.Session, command *volumepb.Command) error {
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
func (d *Driver) desireGroup(s *helper.Session, want *volumepb.Desired) {
	g := d.groups[want.Group]
	if g == nil {
		d.createGroup(s, want)
		return
	}

	// The entry is queued first, because the worker waits for the audit log before it acts on the role.
	if g.isNewRole(want) {
		var refusal error
		if want.Role == volumepb.Role_ROLE_DELETE || want.Role == volumepb.Role_ROLE_RETIRE {
			refusal = d.host.MayDelete()
		}
		s.Audit(fmt.Sprintf("volume %s: %v in epoch %d", want.Group, want.Role, want.Epoch), refusal)
	}

	g.desire(want)
}

// createGroup creates a group in the background, and then applies the command.
func (d *Driver) createGroup(s *helper.Session, want *volumepb.Desired) {
	if o := d.openings[want.Group]; o != nil {
		// The command replaces the one that waits, except for the parts that it leaves unchanged.
		if len(want.State) == 0 {
			want.State = o.Command.State
		}
		if want.Lease < 0 {
			want.Lease = o.Command.Lease
		}
		o.Command = want
		return
	}

	// Until meshd has heard that a group is gone, its commands still describe the old one.
	if len(want.State) == 0 || want.Role != volumepb.Role_ROLE_HOLD {
		return
	}

	refusal := d.Refusal()
	s.Audit("create volume "+want.Group, refusal)
	if refusal != nil {
		return
	}

	var g *group
	d.openings.Begin(d.host, want.Group, want, func() (err error) {
		g, err = openGroup(d.host, want.Group)
		return err
	}, func(newest *volumepb.Desired, err error) {
		if err != nil {
			s.Audit("create volume "+want.Group, err) // meshd repeats its command
			return
		}

		d.groups[want.Group] = g
		d.desireGroup(s, newest)
	})
}

// Refusal returns the reason why the host accepts no new group. The caller is in Process.Do.
func (d *Driver) Refusal() error {
	policy := d.host.Policy()
	if d.host.PolicyErr() != nil {
		return errors.New("volumed's policy file or audit journal is unusable")
	}
	if len(d.groups)+len(d.openings) >= policy.Groups {
		return fmt.Errorf("the host policy allows %d volumes", policy.Groups)
	}
	return cmp.Or(d.host.Process.Admit(), disk.CheckSpace(d.host.Process.Directory, 0, policy.Reserve))
}

// Connected implements volume.Driver.
func (d *Driver) Connected() { d.sent = map[string]*volumepb.Status{} }

// Report implements volume.Driver.
func (d *Driver) Report(isFirst bool) (isComplete bool) {
	isComplete = !isFirst || len(d.openings) == 0 // a new meshd must not take a group that is being created for missing
	for name, g := range d.groups {
		status, settled := g.report()
		if isFirst && !settled {
			isComplete = false // a new meshd must not act on a vote that is about to be overwritten
			continue
		}

		isNew := !proto.Equal(status, d.sent[name])
		if isNew {
			isSent := d.host.Session.Send(&volumepb.Event{Body: &volumepb.Event_Status{Status: status}})
			if !isSent {
				return false
			}
		}

		d.sent[name] = status
		if status.Absent {
			delete(d.groups, name)
			delete(d.sent, name)
		}
	}
	return isComplete
}
