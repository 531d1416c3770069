package volumes

import (
	"bufio"
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

const (
	// permissionTimeout is how long a signature or a hold may take to reach a cell.
	permissionTimeout = 30 * time.Second
	// catalogMax limits the list of backups, in bytes.
	catalogMax = 512 << 20
)

// Source is a state of a volume, in a snapshot on its hosts or in a backup.
type Source struct {
	Volume   string `json:"volume"`
	Snapshot string `json:"snapshot,omitempty"` // its ID in hexadecimal, or a unique prefix
	Backup   string `json:"backup,omitempty"`   // its ID, instead of Snapshot
	Cell     string `json:"cell,omitempty"`     // whose backup unit reads Backup
	// AcceptDamage lets a synchronous volume do without the data that Backup has lost.
	AcceptDamage bool `json:"accept_damage,omitempty"`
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
	text := fmt.Sprintf("backup %s cannot be restored: %v", e.Backup, e.Cause)
	if e.Newest.ID == "" {
		return text + "; no earlier backup of " + e.Volume + " is intact either"
	}
	return fmt.Sprintf("%s; the newest intact copy of %s is in backup %s, from %s", text, e.Volume, e.Newest.ID,
		e.Newest.Time.Format(time.RFC3339))
}

// with calls work once the volume is served.
func (t Target) with(ctx context.Context, s *client.Session, from Source, work func(*volumeClient) error) error {
	c := clientOf(ctx, s, api.VolumeStreamOwn, t.Name, t.Timeout)
	if from.Snapshot != "" && from.Volume != t.Name {
		c.stream += "." + from.Volume
	}

	progress := s.App.NewProgress("", t.Timeout)
	err := s.Await(ctx, func() (bool, error) {
		status, err := s.Status(false)
		if err != nil || c.use(status) {
			return true, err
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

func (c *volumeClient) isIncomplete() bool {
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
	err = t.with(ctx, s, Source{}, func(c *volumeClient) error {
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
	return t.with(ctx, s, from, func(c *volumeClient) error {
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

		disk, err := t.diskBackup(c, from)
		if err != nil {
			return err
		}
		if disk != nil {
			c.needed, err = disk.prepareDisk()
			return err
		}

		_, err = c.prepare(t.request(), from)
		return err
	})
}

// reserve adds the space that a prepared restore needs to t.Reserved.
func (t Target) reserve(c *volumeClient) {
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
	return t.with(ctx, s, from, func(c *volumeClient) error {
		disk, err := t.diskBackup(c, from)
		if err != nil {
			return err
		}
		if disk != nil {
			return t.restoreDisk(disk)
		}

		request := t.request()
		request.SkipChecks = true
		prepared, err := c.prepare(request, from)
		if err != nil {
			return err
		}

		request.Snapshot = prepared.GetId()
		return t.replace(c, from, request, func() (*volumepb.Reply, error) { return c.call(c.Owner, "restoring "+c.Name, request) })
	})
}

// replace turns a prepared request into one of OPERATION_RESTORE, lets send transmit it, and waits for the result.
func (t Target) replace(c *volumeClient, from Source, request *volumepb.Request, send func() (*volumepb.Reply, error)) error {
	request.Operation = volumepb.Operation_OPERATION_RESTORE
	request.NoUndo = t.NoUndo || !t.IsAlone
	request.Label = t.Label.encode()
	if err := c.permit(request); err != nil {
		return err
	}
	if t.Check != nil {
		if err := t.Check(); err != nil {
			return err
		}
	}

	reply, err := send()
	switch {
	case err != nil:
		return err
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
func (c *volumeClient) permit(request *volumepb.Request) error {
	trial := proto.CloneOf(request)
	trial.Operation = volumepb.Operation_OPERATION_HISTORY
	trial.Source = ""

	sign := sync.OnceValues(func() (bool, error) { return SignRestore(c.session, c.status) })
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
func (c *volumeClient) prepare(request *volumepb.Request, from Source) (*volumepb.Summary, error) {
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

func (c *volumeClient) prepareBackup(request *volumepb.Request, from Source) (*volumepb.Summary, error) {
	chains, err := c.chainsOf(from, request)
	if err != nil {
		return nil, err
	}

	state, exists := chains.backups[0].Volume(from.Volume)
	if !exists {
		cause := fmt.Errorf("the backup lacks volume %s, or an earlier backup that it builds on is missing", from.Volume)
		return nil, exit.Errorf(exit.Failed, "%w", chains.damaged(cause, nil))
	}

	// The hosts may have the same files already.
	request.Content, _ = hex.DecodeString(state.Content) // an invalid one matches nothing
	reply, err := c.call(c.Owner, "preparing "+c.Name, proto.CloneOf(request))
	if err == nil || reply.GetFound() {
		return reply.Result, err
	}

	if err := chains.withDamage(chains.send(chains.backups[0])); err != nil {
		return nil, err
	}

	reply, err = c.call(c.Owner, "preparing "+c.Name, request)
	return reply.GetResult(), err
}

// chains passes the backups of a volume from a backup unit to the owner of a target.
type chains struct {
	target  volumeClient
	from    Source
	request *volumepb.Request // describes the restore
	backups []api.Backup      // the source, and then the earlier ones of its cluster, newest first
}

func (c *volumeClient) chainsOf(from Source, request *volumepb.Request) (*chains, error) {
	h := &chains{target: *c, from: from, request: request}
	h.target.stream = "" // only an admin reads backups

	list, err := c.session.Dialer.OpenBackup(VolumeCellID(from.Cell), api.BackupList, "")
	if err == nil {
		defer list.Close()
		defer context.AfterFunc(c.ctx, func() { list.Close() })()
		err = json.NewDecoder(io.LimitReader(list, catalogMax)).Decode(&h.backups)
	}
	if err != nil {
		return nil, h.explain(err)
	}

	i := slices.IndexFunc(h.backups, func(b api.Backup) bool { return b.ID == from.Backup })
	if i < 0 {
		return nil, h.explain(fmt.Errorf("there is no backup %.40q\n  List the backups with `colloid backups ls`.", from.Backup))
	}

	cluster := h.backups[i].Cluster
	h.backups = slices.DeleteFunc(h.backups[i:], func(b api.Backup) bool { return b.Cluster != cluster })
	return h, nil
}

func (h *chains) explain(err error) error {
	cell := client.CellName(h.target.status, h.from.Cell)
	return exit.Errorf(exit.Failed, "read the backups on %s: %v", cell, err)
}

// send has the target's owner rebuild the state in a backup.
func (h *chains) send(b api.Backup) (*volumepb.Reply, error) {
	return h.stream(b, h.requestFor(b, volumepb.Operation_OPERATION_RECEIVE))
}

// salvages reports whether a backup may lack data. The search for an intact one accepts no damage.
func (h *chains) salvages(id string) bool { return h.from.AcceptDamage && id == h.from.Backup }

// requestFor returns a request that names the volume's state in a backup.
func (h *chains) requestFor(b api.Backup, operation volumepb.Operation) *volumepb.Request {
	state, _ := b.Volume(h.from.Volume)
	request := proto.CloneOf(h.request)
	request.Operation = operation
	request.Content, _ = hex.DecodeString(state.Content) // an invalid one matches nothing
	request.Size, request.DiskSize = state.Bytes, state.DiskSize
	request.AcceptDamage = h.salvages(b.ID)
	return request
}

// stream sends a request to the target's owner, followed by the state in a backup.
func (h *chains) stream(b api.Backup, request *volumepb.Request) (*volumepb.Reply, error) {
	chain, err := h.open(b.ID)
	if err != nil {
		return nil, err
	}
	defer chain.Close()
	defer context.AfterFunc(h.target.ctx, func() { chain.Close() })()

	reply, err := h.target.upload(request, "reading the backup of "+h.from.Volume, chain, request.Size)
	if broken := chain.broken.Load(); err != nil && broken != nil {
		return nil, h.explain(*broken)
	}
	return reply, err
}

// open signs a permission to read backups, if the cluster requires one, and waits until the unit's cell has it.
func (h *chains) open(id string) (*chainReader, error) {
	c := &h.target
	isSigned, err := SignRestore(c.session, c.status)
	if err != nil {
		return nil, err
	}

	request := api.BackupChain
	if h.salvages(id) {
		request = api.BackupSalvage
	}

	var chain *chainReader
	open := func() error {
		reply, err := c.session.Dialer.OpenBackup(VolumeCellID(h.from.Cell), request, id+"/"+h.from.Volume)
		if err != nil {
			return err
		}

		chain = &chainReader{input: bufio.NewReader(reply), Closer: reply}
		_, err = chain.input.Peek(1)
		if err == nil || isUnreadable(err) { // the next read repeats that error
			return nil
		}
		chain.Close()
		return err
	}

	if isSigned {
		err = c.session.AwaitPermission(c.ctx, open)
	} else {
		err = open()
	}
	if err != nil {
		return nil, h.explain(err)
	}
	return chain, nil
}

// chainReader is the reply of a backup unit.
type chainReader struct {
	io.Closer
	input  *bufio.Reader
	broken atomic.Pointer[error] // a failure of the connection, which is no evidence of damage
}

func (r *chainReader) Read(p []byte) (int, error) {
	n, err := r.input.Read(p)
	if err != nil && err != io.EOF && !isUnreadable(err) {
		r.broken.Store(&err)
	}
	return n, err
}

// isUnreadable reports whether the unit has failed to read its repository.
func isUnreadable(err error) bool {
	return errors.As(err, new(*api.ReplyError)) && !errors.Is(err, api.ErrNoBackupUnit)
}

// damaged returns a *DamagedError with the newest state that verifies. verified is the content of the last intact state in the
// source's own chain, if there was one.
func (h *chains) damaged(cause error, verified []byte) error {
	damage := &DamagedError{Volume: h.from.Volume, Backup: h.from.Backup, Cause: cause}
	failed, _ := h.backups[0].Volume(h.from.Volume)

	// Nothing that builds on a damaged archive is worth a download.
	isRuledOut := len(verified) == 0 && failed.Content != "" && !h.backups[0].Full
	for _, b := range h.backups[1:] {
		state, exists := b.Volume(h.from.Volume)
		switch {
		case exists && state.Content == hex.EncodeToString(verified):
			damage.Newest = b
			return damage
		case isRuledOut:
			isRuledOut = !b.Full
			continue
		case !exists || len(verified) > 0:
			continue
		}

		reply, err := h.send(b)
		if err == nil {
			damage.Newest = b
			return damage
		}
		if !reply.GetDamaged() {
			return h.searchFailed(cause, err)
		}

		verified = reply.Verified
		isRuledOut = len(verified) == 0 && !b.Full
	}

	return damage
}
