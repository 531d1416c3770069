package volumes

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

// Client operates on one volume group through the volumed of its replicas.
type Client struct {
	api.VolumeStatus
	ctx     context.Context
	app     *client.App
	session *client.Session
	status  *api.Status
	timeout time.Duration
	only    string // the one volume of the group that a restore replaces; may be empty
	noUndo  bool   // the operator has given up the data that a restore replaces
	stream  string // the name of the streams, if they are confined; see api.VolumeStreamOwn
	omitted error  // set by an export whose archive is valid but incomplete

	needed        uint64 // the most disk space that a prepared restore takes on each host, in bytes
	acceptsDamage bool   // a restore may fill the lost blocks of its snapshot with zeros
	joinsTransfer bool   // the volume need not be mounted if its owner is filling it from a backup
	needsNoSpace  bool   // the volume need not be mounted if its disks are full
	isDelegate    bool   // the operator's CLI has started this one, and signs for it
	isEarly       bool   // a fill makes only an early pass
}

func (c *Client) refresh() (err error) {
	c.status, err = c.session.Status()
	if err != nil {
		return err
	}

	c.VolumeStatus, err = findVolume(c.status, c.Name)
	return err
}

// find selects the volume that the operator's name for it means. The command may go on to delete or overwrite that one.
func (c *Client) find(name string) (err error) {
	agreed, err := client.AgreeOnStatus(c.session, "volume "+name, func(status client.Agreed) any {
		found, _ := findVolume(status.Status(), name)
		conclusions := []string{found.Name}
		for _, v := range status.Volumes {
			if v.Name == found.Name {
				conclusions = append(conclusions, kindOf(&v))
			}
		}
		return conclusions
	})
	c.status = agreed.Status()
	if err != nil {
		return err
	}

	c.VolumeStatus, err = findVolume(c.status, name)
	return err
}

// problems returns the volume's alarms and their remedies as the details of a message, or "".
func (c *Client) problems() string {
	if c.status == nil {
		return ""
	}

	var details string
	for _, alarm := range c.status.Alarms {
		if alarm.Volume != c.Name || slices.Contains(backupAlarms, alarm.Code) {
			continue
		}

		details += output.Detail + alarm.Text
		if alarm.Hint != "" {
			details += output.Detail + alarm.Hint
		}
	}
	return output.Message(client.WithHostNames(c.status, details))
}

// VolumeCellID parses a cell ID as status prints it.
func VolumeCellID(cell string) uint64 {
	id, _ := strconv.ParseUint(cell, 16, 64) // the daemon formatted it
	return id
}

// withCell runs work with a stream to a cell's volumed.
func (c *Client) withCell(cell string, work func(*volumepb.Conn) error) error {
	if !c.isReachable(cell) {
		return exit.Errorf(exit.Failed, "volume %s has no reachable owner%s", c.Name, c.problems())
	}

	streams, err := client.DialStreams(c.session)
	if err != nil {
		return err
	}
	defer streams.Close()
	defer context.AfterFunc(c.ctx, streams.Close)()

	stream, err := streams.OpenRaw(api.StreamVolume, VolumeCellID(cell), cmp.Or(c.stream, "volume"), nil, nil)
	if err == nil {
		err = work(volumepb.NewConn(stream))
	}
	if errors.Is(err, io.ErrUnexpectedEOF) {
		err = errors.New("volumed closed the connection")
	}
	if err != nil {
		host := client.CellName(c.status, cell)
		info, _ := client.FindCell(c.status.Cells, cell) // an unknown cell has no version
		return exit.Errorf(exit.Failed, "volume %s on %s: %w%s", c.Name, host, err, client.VersionDetail(host, info.Version))
	}

	return nil
}

// call sends one request and shows its progress under label.
func (c *Client) call(cell, label string, request *volumepb.Request) (reply *volumepb.Reply, err error) {
	progress := c.app.NewProgress(label, 0)
	defer progress.Clear()

	begun := c.app.NoteIfSlow("volume " + c.Name + " on " + client.CellName(c.status, cell) + c.problems())
	defer begun()

	show := func(r *volumepb.Reply) error {
		if r.Progress > 0 {
			begun()
		}
		progress.Show(r.Progress, r.Total)
		return nil
	}

	request.Group = c.Name
	request.Synchronous = c.isSynchronous()
	err = c.app.Repeat(func() error {
		reply = nil
		return c.withCell(cell, func(conn *volumepb.Conn) (err error) {
			reply, err = conn.Call(request, show)
			if reply.GetTemporary() && c.isStillOwner(cell) {
				return &api.ReplyError{Errno: api.ErrorAgain, Text: reply.Error}
			}
			return err
		})
	})

	c.needed = max(c.needed, reply.GetNeeded())
	if err != nil && reply == nil {
		err = brokenStream{err}
	}
	return reply, err
}

// brokenStream is the error of a request that has got no last reply.
type brokenStream struct{ error }

func (e brokenStream) Unwrap() error { return e.error }

// isStillOwner reports whether the cluster expects a cell to serve the volume, so that its volumed soon will.
func (c *Client) isStillOwner(cell string) bool {
	return c.ctx.Err() == nil && c.refresh() == nil && c.Owner == cell
}

func (c *Client) request(q api.VolumeRequest) error {
	q.Name = c.Name
	q.Replication = kindOf(&c.VolumeStatus)
	payload, _ := json.Marshal(q) // these types always marshal
	if q.Remove {
		return c.session.Explain("volume "+c.Name, c.remove(payload))
	}
	return c.session.Explain("volume "+c.Name, c.session.Call(api.CodeVolume, payload, nil))
}

// remove makes a request for removal, and signs the removal of each incarnation of the volume that the hosts name.
func (c *Client) remove(payload []byte) error {
	for signed := ""; ; {
		subject, err := c.session.SignatureWanted("volume "+c.Name, api.CodeVolume, payload)
		refusal, isRefused := errors.AsType[*api.ReplyError](err)
		if signed != "" && isRefused && refusal.Errno == api.ErrorNotFound {
			return nil
		}
		if err != nil || subject == "" {
			return err
		}

		if subject == signed || !strings.HasPrefix(subject, "volume."+c.Name+".rm.") {
			return &api.ReplyError{Errno: api.ErrorUnsigned, Text: subject}
		}
		if err := client.Declare(c.session, subject, "removed"); err != nil {
			return err
		}
		signed = subject
	}
}

// restoreWindow is how long a signed permission to overwrite volumes lasts. It allows for clock skew.
const restoreWindow = 5 * time.Minute

// signRestore signs a permission for the local cell to overwrite volumes, if the cluster requires one.
func signRestore(s *client.Session, status *api.Status) (isSigned bool, err error) {
	return signBriefly(s, trust.PrefixRestore+ownCell(s, status))
}

// SignBackupRead signs a permission for the local cell to read the definitions in backups, if the cluster requires one.
func SignBackupRead(s *client.Session, status *api.Status) (isSigned bool, err error) {
	return signBriefly(s, trust.PrefixRead+ownCell(s, status))
}

// ownCell returns the cell through which a session works. A remote cell must not pass a permission on by naming another.
func ownCell(s *client.Session, status *api.Status) string { return cmp.Or(s.Cell(), status.Cell.ID) }

func signBriefly(s *client.Session, subject string) (isSigned bool, err error) {
	until := fmt.Sprint(time.Now().Add(restoreWindow).Unix())
	err = client.Declare(s, subject, until)
	if errors.Is(err, client.ErrNoTrust) {
		return false, nil
	}
	return err == nil, err
}

// authorize signs a permission for the local cell to overwrite data, if the cluster requires one, and waits until
// the target cell honors it.
func (c *Client) authorize(cell string) error {
	if c.isDelegate {
		c.app.Data(lineSign)
	} else if isSigned, err := signRestore(c.session, c.status); !isSigned {
		return err
	}
	return c.await("your signature to reach "+client.CellName(c.status, cell), func() (bool, error) {
		reply, err := c.call(cell, "", &volumepb.Request{Operation: volumepb.Operation_OPERATION_HISTORY})
		return !reply.GetRestricted(), err
	})
}

// await refreshes the status until done reports true. It goes on for as long as a replica that lacks data is getting it.
func (c *Client) await(what string, done func() (bool, error)) error {
	return c.awaitWith(new(Meter), what, done)
}

// awaitCopying is like await, for a snapshot that the other replicas have to copy.
func (c *Client) awaitCopying(what string, done func() (bool, error)) error {
	return c.awaitWith(&Meter{countsCopies: true}, what, done)
}

func (c *Client) awaitWith(meter *Meter, what string, done func() (bool, error)) error {
	progress := c.app.NewProgress("waiting for "+what, c.timeout)
	defer progress.Clear()

	err := c.session.Await(c.ctx, func() (bool, error) {
		if err := c.refresh(); err != nil {
			return false, err
		}
		if finished, err := done(); finished || err != nil {
			return finished, err
		}

		bytes := meter.Read(c.ctx, c.session, c.status, []api.VolumeStatus{c.VolumeStatus})
		progress.Advance(bytes)
		progress.Show(bytes, 0)
		return false, progress.Err()
	})
	if errors.Is(err, client.ErrTimeout) {
		return exit.Errorf(exit.Failed, "volume %s: gave up waiting for %s%s", c.Name, what, c.problems())
	}
	return err
}

// awaitCommit waits until the newest snapshot in the owner's reply is committed, and returns its short ID.
func (c *Client) awaitCommit(reply *volumepb.Reply) (string, error) {
	if len(reply.Snapshots) == 0 {
		return "", exit.Errorf(exit.Failed, "volume %s: volumed reported no snapshot", c.Name)
	}

	s, lost := cmp.Or(reply.Result, reply.Snapshots[0]), len(c.Losses)
	id := shortSnapshot(s)
	if c.isSynchronous() {
		return id, nil // see Snapshot.IsReplicated
	}

	return id, c.awaitCopying("a second host to copy snapshot "+id, func() (bool, error) {
		if len(c.Losses) > lost {
			return false, exit.Errorf(exit.Failed, "volume %s failed over\n  Check `%s` for %s.",
				c.Name, cmdline.Format("colloid volumes history %s", c.Name), id)
		}
		return cmp.Or(cmp.Compare(c.Committed.Epoch, s.Epoch), cmp.Compare(c.Committed.Number, s.Number)) >= 0, nil
	})
}

func shortSnapshot(s *volumepb.Summary) string { return hex.EncodeToString(s.Id[:min(6, len(s.Id))]) }

// VolumeHistory is the output of "colloid volumes history -o json".
type VolumeHistory struct {
	Snapshots []*Snapshot      `json:"snapshots"` // newest first
	Events    []volumeEvent    `json:"events"`    // oldest first
	Losses    []api.VolumeLoss `json:"losses,omitempty"`
}

// Snapshot is a state of a volume on its hosts.
type Snapshot struct {
	ID     string    `json:"id"`
	Time   time.Time `json:"time"`
	Bytes  uint64    `json:"bytes"`
	Files  uint64    `json:"files"`
	Reason string    `json:"reason"`
	Branch bool      `json:"branch,omitempty"`
	Cells  []string  `json:"cells"` // the owner first
	Label  Label     `json:"label,omitzero"`
	// Untrusted is set if damage to the volume may have left wrong data in it. It can then only be exported.
	Untrusted bool `json:"untrusted,omitempty"`
	// Round is the instant for which a scheduled snapshot was taken. The volumes of a project share it.
	Round time.Time `json:"round,omitzero"`
	// Until is the last time at which the volume is known to have equalled the snapshot.
	Until time.Time `json:"until,omitzero"`

	// The rest is set only for a synchronous volume.

	// Damaged is set if the snapshot may have lost blocks to damaged sectors.
	Damaged bool `json:"damaged,omitempty"`
	// Protected is set if no other volume can take the snapshot's disk space.
	Protected bool `json:"protected,omitempty"`
	// FreesBytes is about the disk space that deleting only this snapshot would free on each host. It is absent if unknown.
	FreesBytes *int64 `json:"frees_bytes,omitempty"`

	summary *volumepb.Summary
}

type volumeEvent struct {
	Time time.Time `json:"time"`
	Cell string    `json:"cell"`
	Text string    `json:"text"`
}

// reachable returns the cells that hold a copy, the owner first, and warns about those that are down.
func (c *Client) reachable() (cells []string) {
	for _, r := range c.Replicas {
		switch {
		case !r.Reachable:
			c.app.TalkOnce("colloid: skipping %s, which is down", client.CellName(c.status, r.Cell))
		case r.Cell == c.Owner:
			cells = slices.Insert(cells, 0, r.Cell)
		default:
			cells = append(cells, r.Cell)
		}
	}

	return cells
}

// history merges the histories of all reachable replicas.
func (c *Client) history() (*VolumeHistory, error) {
	h := &VolumeHistory{Snapshots: []*Snapshot{}, Events: []volumeEvent{}, Losses: c.Losses}
	byID := map[string]*Snapshot{}
	var listers, excuses []string
	for _, cell := range c.reachable() {
		reply, err := c.call(cell, "", &volumepb.Request{Operation: volumepb.Operation_OPERATION_HISTORY})
		if c.ctx.Err() != nil {
			return nil, exit.Errorf(exit.Interrupted, "volume %s: %w", c.Name, context.Cause(c.ctx))
		}
		if err != nil {
			c.app.TalkOnce("warning: cannot list the snapshots of %v", err)
			continue
		}

		// If the working owner of a synchronous volume lacks a snapshot, the other replicas have yet to learn of its deletion.
		isSettled := c.isSynchronous() && c.Serving && slices.Contains(listers, c.Owner)
		if reply.Unlisted == "" {
			listers = append(listers, cell)
		} else {
			excuses = append(excuses, client.CellName(c.status, cell)+": "+reply.Unlisted)
		}

		for _, s := range reply.Snapshots {
			id := shortSnapshot(s)
			if byID[id] == nil && isSettled {
				continue
			}
			if byID[id] == nil {
				byID[id] = snapshotOf(s)
				h.Snapshots = append(h.Snapshots, byID[id])
			}
			byID[id].Cells, byID[id].Branch = append(byID[id].Cells, cell), byID[id].Branch || s.Branch
		}

		for _, n := range reply.Notes {
			h.Events = append(h.Events, volumeEvent{time.Unix(0, n.Time).UTC(), cell, n.Text})
		}
	}

	if len(listers) == 0 && len(excuses) > 0 {
		return nil, exit.Errorf(exit.Failed, "volume %s: cannot list its snapshots: %s", c.Name, output.Printable(strings.Join(excuses, "; ")))
	}

	isYoung := c.isSynchronous() && len(listers) > 0 // a snapshot volume has a snapshot from the start
	if len(h.Snapshots) == 0 && !isYoung {
		return nil, exit.Errorf(exit.Failed, "volume %s: no reachable host has a snapshot", c.Name)
	}

	slices.SortStableFunc(h.Snapshots, func(a, b *Snapshot) int {
		return cmp.Or(cmp.Compare(b.summary.Epoch, a.summary.Epoch), cmp.Compare(b.summary.Cell, a.summary.Cell),
			cmp.Compare(b.summary.Number, a.summary.Number))
	})

	for _, loss := range c.Losses {
		h.Events = append(h.Events, volumeEvent{Time: loss.To, Text: "lost any writes " + loss.String()})
	}

	slices.SortStableFunc(h.Events, func(a, b volumeEvent) int { return a.Time.Compare(b.Time) })
	return h, nil
}

// findSnapshot returns the snapshot with a unique ID prefix.
func (c *Client) findSnapshot(prefix string) (*Snapshot, error) {
	h, err := c.history()
	if err != nil {
		return nil, err
	}

	matches := slices.DeleteFunc(h.Snapshots, func(s *Snapshot) bool { return !strings.HasPrefix(hex.EncodeToString(s.summary.Id), prefix) })
	if prefix == "" || len(matches) != 1 {
		return nil, exit.Errorf(exit.Failed, "%d snapshots match %s\n  List the snapshots with `%s`.",
			len(matches), prefix, cmdline.Format("colloid volumes history %s", c.Name))
	}

	return matches[0], nil
}
