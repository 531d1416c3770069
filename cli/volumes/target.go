package volumes

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

// permissionTimeout is how long a signature or a hold may take to reach a cell.
const permissionTimeout = 30 * time.Second

// Source is a state of a volume, in a snapshot on its hosts or in a backup.
type Source struct {
	Volume   string `json:"volume"`
	Snapshot string `json:"snapshot,omitempty"` // its ID in hexadecimal, or a unique prefix
	Backup   string `json:"backup,omitempty"`   // its ID, instead of Snapshot
	Cell     string `json:"cell,omitempty"`     // whose backup unit reads Backup
	// AcceptDamage lets a synchronous volume do without the data that Backup has lost.
	AcceptDamage bool `json:"accept_damage,omitempty"`

	// These describe the volume in Backup; see api.BackupVolume.
	Content  string `json:"content,omitempty"`
	Bytes    uint64 `json:"bytes,omitempty"`
	DiskSize int64  `json:"disk_size,omitempty"`
	Download uint64 `json:"-"`
}

// BackupSource returns a volume of a backup, which the unit of a cell reads.
func BackupSource(backup string, v api.BackupVolume, cell string) Source {
	return Source{Volume: v.Name, Backup: backup, Cell: cell, Content: v.Content, Bytes: v.Bytes, DiskSize: v.DiskSize,
		Download: max(v.Download, v.Bytes)}
}

// String returns a phrase such as "snapshot 3f9a1c0b72de".
func (s Source) String() string {
	if s.Backup != "" {
		return "backup " + s.Backup
	}
	return fmt.Sprintf("snapshot %.12s", s.Snapshot)
}

// Target is a volume whose data is to be replaced. Its methods wait until it exists, have it served even if its workloads are
// stopped, and can be repeated.
type Target struct {
	Name string
	// Directories are the volumes in it that the workloads mount. Those that a source lacks are created empty.
	Directories []string
	// Project is set for a copy. The directories of the source's project are then renamed to Directories, and none is created.
	Project string
	// Label is for the snapshot that Restore leaves of the new data. Its release is the one to which that data belongs.
	Label Label
	// IsAlone is set if this is no step of a project's restore. Restore then saves the present data itself, and prints the result.
	IsAlone bool
	// NoUndo is set if the present data of a synchronous volume is not to be saved, and so needs no space. Restoring one of
	// the volume's own snapshots then deletes all later ones.
	NoUndo bool
	// IsNew is set if the volume was created for this restore.
	IsNew bool
	// Ticket must not be 0 for a backup. Once a Restore has succeeded on the owner, repeating it with that ticket changes nothing.
	Ticket uint64
	// Reserved may be nil. It has the bytes that the same restore needs on each cell for other volumes, and Prepare adds this one's.
	Reserved map[string]uint64
	// Check may be nil. Restore calls it just before it replaces the data, and stops if it fails.
	Check   func() error
	Timeout time.Duration // how long a wait may make no progress; 0 means no limit

	reserved uint64 // the most of Reserved on any of the volume's cells
}

// DamagedError reports a backup from which a volume cannot be rebuilt.
type DamagedError struct {
	Volume, Backup string
	Cause          error
	Newest         api.Backup // the newest earlier backup whose state of the volume has been verified, or zero
}

// Error implements error.
func (e *DamagedError) Error() string {
	earlier := "no earlier backup of " + e.Volume + " is intact either"
	if e.Newest.ID != "" {
		earlier = fmt.Sprintf("the newest intact copy of %s is in backup %s, from %s", e.Volume, e.Newest.ID, e.Newest.Time.Format(time.RFC3339))
	}
	return exit.Errorf(exit.Failed, "backup %s cannot be restored: %v; %s", e.Backup, e.Cause, earlier).Error()
}

// with calls work once the volume is served.
func (t Target) with(ctx context.Context, s *client.Session, from Source, work func(*Client) error) error {
	c := clientOf(ctx, s, api.VolumeStreamOwn, t.Name, t.Timeout)
	c.joinsTransfer = true
	c.needsNoSpace = t.NoUndo && from.Snapshot != "" && from.Volume == t.Name
	if from.Snapshot != "" && from.Volume != t.Name {
		c.stream += "." + from.Volume
	}

	progress := s.App.NewProgress("", t.Timeout)
	err := s.Await(ctx, func() (bool, error) {
		status, err := s.Status()
		if err != nil {
			return true, err
		}
		if exists := c.use(status); exists {
			return true, nil
		}
		return false, progress.Err()
	})
	if err != nil && !errors.Is(err, client.ErrTimeout) { // borrow reports a volume that is still missing
		return err
	}

	release, err := c.borrow()
	if err != nil {
		return err
	}
	defer release()

	if t.IsAlone {
		if err := c.refuseHeld(); err != nil {
			return err
		}
	}
	return work(c)
}

// ErrIncomplete is the error of Save for a volume that has only the remains of a restore or an import that has failed.
var ErrIncomplete = errors.New("an earlier restore or import has left its data incomplete")

func (c *Client) isIncomplete() bool {
	if c.State != api.VolumeDamaged {
		return false
	}

	reply, err := c.call(c.Owner, "", &volumepb.Request{Operation: volumepb.Operation_OPERATION_HISTORY})
	if err != nil {
		c.app.Talk("warning: cannot check whether an earlier restore was completed: %v", err)
		return false
	}
	return reply.Incomplete
}

// Save stores the present data, unless a replica has a snapshot for the label's ID, and waits until that is replicated.
func (t Target) Save(ctx context.Context, s *client.Session, l Label) (saved *Snapshot, err error) {
	err = t.with(ctx, s, Source{}, func(c *Client) error {
		// An earlier owner may have taken it, and the data may have been replaced since.
		snapshots, err := c.snapshots()
		if err == nil && labelled(snapshots, volumepb.ReasonBeforeRestore, l.ID) == nil {
			if c.isIncomplete() {
				return ErrIncomplete
			}
			_, err = c.call(c.Owner, "saving "+c.Name, l.request(volumepb.ReasonBeforeRestore))
		}
		if err != nil {
			return err
		}

		saved, err = c.awaitReplicated(volumepb.ReasonBeforeRestore, l.ID)
		return err
	})
	return saved, err
}

// Prepare brings a source to the volume's owner, verifies it, and checks for room. It changes no data. Its error
// wraps a *DamagedError for a backup that does not verify.
func (t Target) Prepare(ctx context.Context, s *client.Session, from Source) error {
	return t.with(ctx, s, from, func(c *Client) error {
		// No hold permits deleting snapshots, and that must show before the project stops.
		if t.NoUndo {
			if err := c.permit(t.request()); err != nil {
				return err
			}
		}

		for _, r := range c.Replicas {
			t.reserved = max(t.reserved, t.Reserved[r.Cell])
		}
		defer t.reserve(c)

		if t.takesBlocks(c, from) {
			return c.prepareDisk(t.request(), from)
		}

		_, err := c.prepare(t.request(), from)
		return err
	})
}

// reserve adds the space that a prepared restore needs to t.Reserved.
func (t Target) reserve(c *Client) {
	if t.Reserved == nil || t.NoUndo {
		return
	}
	for _, r := range c.Replicas {
		t.Reserved[r.Cell] += c.needed
	}
}

// Restore replaces the data with that of a source, and waits until that is replicated. Unless IsAlone or NoUndo is set,
// the caller must have called Save. It prepares the source again, because the owner may have changed.
func (t Target) Restore(ctx context.Context, s *client.Session, from Source) error {
	return t.with(ctx, s, from, func(c *Client) error {
		if t.takesBlocks(c, from) {
			return t.restoreDisk(c, from)
		}

		request := t.request()
		request.SkipChecks = true
		prepared, err := c.prepare(request, from)
		if err != nil {
			return err
		}
		if t.IsNew && from.Backup != "" {
			c.endTransfer() // the one of Queue may have finished without a client
		}

		request.Snapshot = prepared.GetId()
		t.completeRestore(request)
		if err := c.permit(request); err != nil {
			return err
		}
		if err := t.check(); err != nil {
			return err
		}

		reply, err := c.call(c.Owner, "restoring "+c.Name, request)
		if err != nil {
			return err
		}
		return t.conclude(c, from, reply)
	})
}

// completeRestore turns a prepared request into one of OPERATION_RESTORE.
func (t Target) completeRestore(request *volumepb.Request) {
	request.Operation = volumepb.Operation_OPERATION_RESTORE
	request.NoUndo = t.NoUndo || !t.IsAlone
	request.Label = t.Label.encode()
}

func (t Target) check() error {
	if t.Check == nil {
		return nil
	}
	return t.Check()
}

// conclude waits until the data is replicated that the owner has reported as restored.
func (t Target) conclude(c *Client, from Source, reply *volumepb.Reply) (err error) {
	switch {
	case t.IsAlone:
		c.noUndo = t.NoUndo
		return c.replaced(reply, "restored from "+from.String())
	case !c.isSynchronous():
		_, err = c.awaitCommit(reply)
	}
	return cmp.Or(err, c.checkDropped(reply))
}

func (t Target) request() *volumepb.Request {
	return &volumepb.Request{Operation: volumepb.Operation_OPERATION_PREPARE, Directories: t.Directories, Project: t.Project, Discard: t.NoUndo,
		Reserved: t.reserved}
}

// permit waits until the owner would accept a request that overwrites the volume. A hold that names the request's snapshot
// is enough for that, so an operator who may not sign a permission fails only if no such hold arrives.
func (c *Client) permit(request *volumepb.Request) error {
	trial := proto.CloneOf(request)
	trial.Operation = volumepb.Operation_OPERATION_HISTORY
	trial.Source = ""

	sign := sync.OnceValues(func() (bool, error) { return signRestore(c.session, c.status) })
	var signErr error
	err := c.session.Await(c.ctx, client.Within(permissionTimeout, func() (bool, error) {
		reply, err := c.call(c.Owner, "", trial)
		if err != nil || !reply.Restricted {
			return true, err
		}

		_, signErr = sign()
		return false, nil
	}))
	if errors.Is(err, client.ErrTimeout) {
		return cmp.Or(signErr, exit.Errorf(exit.Failed, "volume %s: your signature has not reached its owner", c.Name))
	}
	return err
}

// prepare completes and sends a request of OPERATION_PREPARE, and returns the snapshot to restore.
func (c *Client) prepare(request *volumepb.Request, from Source) (*volumepb.Summary, error) {
	if from.Backup != "" {
		return c.prepareBackup(request, from)
	}

	source := clientOf(c.ctx, c.session, api.VolumeStreamList, from.Volume, 0)
	lookupErr := exit.Errorf(exit.Failed, "volume %s: not found\n  List the volumes with `colloid volumes`.", from.Volume)
	var found *Snapshot
	switch {
	case !source.use(c.status):
	case from.Volume == c.Name:
		found, lookupErr = source.findSnapshot(from.Snapshot)
	default:
		// A deploy key may not list the snapshots of the volume that it copies, so each replica is asked for this one.
		id, _ := hex.DecodeString(from.Snapshot) // an invalid one matches nothing
		found = &Snapshot{Cells: source.reachable(), summary: &volumepb.Summary{Id: id}}
		lookupErr = nil
		if len(found.Cells) == 0 {
			lookupErr = exit.Errorf(exit.Failed, "volume %s: no reachable host has a snapshot", from.Volume)
		}
	}

	// The owner keeps a snapshot that it has prepared, even if that has left the history since.
	if lookupErr != nil {
		request.Snapshot, _ = hex.DecodeString(from.Snapshot) // a mere prefix matches nothing
		reply, err := c.call(c.Owner, "preparing "+c.Name, request)
		if !reply.GetFound() {
			return nil, lookupErr
		}
		return reply.Result, err
	}

	request.Snapshot = found.summary.Id
	request.SourceSynchronous = source.isSynchronous()
	if from.Volume != c.Name {
		request.Source = from.Volume
		if err := c.permit(request); err != nil {
			return nil, err
		}
	}

	var failure error
	for _, cell := range found.Cells {
		request.Cell = VolumeCellID(cell)
		reply, err := c.call(c.Owner, "preparing "+c.Name, request)
		if err == nil || reply.GetFound() {
			return reply.Result, err
		}
		failure = cmp.Or(failure, err)
	}

	return nil, failure
}
