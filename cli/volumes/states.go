package volumes

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

// releaseTimeout is how long a release waits for a snapshot volume, whose snapshot is complete only once it has been read.
const releaseTimeout = 2 * time.Minute

// ErrOutOfService is the cause of a missing snapshot if the volume was unavailable or damaged before the request.
var ErrOutOfService = errors.New("the volume is out of service")

// Label ties a snapshot to the release or the restore that it precedes.
type Label struct {
	ID      string `json:"id"`                // of that release or restore; a volume takes one snapshot for each
	Release uint32 `json:"release,omitempty"` // the number of the release that was running, and so has written the data
	Good    bool   `json:"good,omitempty"`    // that release had passed its probation
}

func (l Label) encode() *volumepb.Label {
	return &volumepb.Label{Id: l.ID, Release: l.Release, Good: l.Good}
}

func (l Label) request(reason string) *volumepb.Request {
	return &volumepb.Request{Operation: volumepb.Operation_OPERATION_SNAPSHOT, Reason: reason, Label: l.encode()}
}

func snapshotOf(s *volumepb.Summary) *Snapshot {
	described := &Snapshot{ID: shortSnapshot(s), Time: time.Unix(0, s.Time).UTC(), Bytes: s.Bytes, Files: s.Files, Untrusted: s.Untrusted,
		Reason: cmp.Or(s.Reason, "automatic"), Label: Label{s.Label.GetId(), s.Label.GetRelease(), s.Label.GetGood()}, summary: s,
		Damaged: s.Damaged, Protected: s.Protected, FreesBytes: s.Frees}

	if s.Round != 0 {
		described.Round = time.Unix(s.Round, 0).UTC()
	}
	if s.Until != 0 {
		described.Until = time.Unix(0, s.Until).UTC()
	}
	return described
}

// Source returns the snapshot, which is one of a volume's, as the source of a restore.
func (s *Snapshot) Source(volume string) Source {
	return Source{Volume: volume, Snapshot: hex.EncodeToString(s.summary.GetId())}
}

// IsReplicated reports whether two hosts store the snapshot, or one does and its volume has no other replica.
//
// The snapshot of a synchronous volume is committed like any other write, so it has as many copies as the data from the start.
// That is only one while the other of two hosts is down.
func (s *Snapshot) IsReplicated(v *api.VolumeStatus) bool {
	if v.Replication == api.ReplicationSync {
		return len(s.Cells) > 0
	}

	var members int
	for _, r := range v.Replicas {
		if r.Member {
			members++
		}
	}
	return len(s.Cells) >= 2 || (len(s.Cells) == 1 && members <= 1)
}

// clientOf returns a client for a volume whose streams are confined by a prefix such as api.VolumeStreamOwn.
func clientOf(ctx context.Context, s *client.Session, prefix, name string, timeout time.Duration) *Client {
	return &Client{Name: name, ctx: ctx, app: s.App, session: s, stream: prefix + name,
		timeout: timeout}
}

// use selects the volume in a status, and reports whether it exists.
func (c *Client) use(status *api.Status) bool {
	i := slices.IndexFunc(status.Volumes, func(v api.VolumeStatus) bool { return v.Name == c.Name })
	if i >= 0 {
		c.status, c.VolumeStatus = status, status.Volumes[i]
	}
	return i >= 0
}

// hasData reports whether a workload may have written anything that a snapshot would hold.
func (c *Client) hasData() bool {
	isNew := c.State == api.VolumeStarting && c.Bytes == 0 && !c.Serving
	return len(c.Replicas) > 0 && !isNew
}

// CanSave reports whether a volume has data, and a cell that could take a snapshot of it.
func CanSave(v api.VolumeStatus) bool {
	c := Client{VolumeStatus: v}
	return c.hasData() && v.State != api.VolumeUnavailable && v.State != api.VolumeDamaged
}

// Snapshots returns the snapshots that the reachable replicas of a volume have, newest first.
func Snapshots(ctx context.Context, s *client.Session, status *api.Status, volume string) ([]*Snapshot, error) {
	c := clientOf(ctx, s, api.VolumeStreamList, volume, 0)
	if !c.use(status) {
		return nil, exit.Errorf(exit.Failed, "volume %s: not found\n  List the volumes with `colloid volumes`.", volume)
	}
	return c.snapshots()
}

func (c *Client) snapshots() ([]*Snapshot, error) {
	h, err := c.history()
	if err != nil {
		return nil, err
	}
	return h.Snapshots, nil
}

// labelled returns the oldest snapshot with a reason and the ID of a label, or nil.
func labelled(snapshots []*Snapshot, reason, id string) *Snapshot {
	for _, s := range slices.Backward(snapshots) {
		isRestorable := !s.Branch && !s.Untrusted
		if s.Reason == reason && s.Label.ID == id && isRestorable {
			return s
		}
	}
	return nil
}

func (c *Client) awaitReplicated(reason, id string) (found *Snapshot, err error) {
	err = c.awaitCopying("a second host to copy its snapshot", func() (bool, error) {
		snapshots, err := c.snapshots()
		found = labelled(snapshots, reason, id)
		if err == nil && found == nil {
			err = exit.Errorf(exit.Failed, "volume %s has lost its snapshot from %s\n  See `%s`.",
				c.Name, reason, cmdline.Format("colloid volumes history %s", c.Name))
		}
		return err == nil && found.IsReplicated(&c.VolumeStatus), err
	})
	return found, err
}

// SnapshotBefore takes a snapshot of each of some volumes that has data, for a reason that satisfies [volumepb.PrecedesNewCode]. It
// returns the time of the last snapshot, or zero, and an error for each volume that has got none.
func SnapshotBefore(ctx context.Context, s *client.Session, status *api.Status, volumes []string, reason string, l Label) (last time.Time, _ []error) {
	ctx, cancel := context.WithTimeoutCause(ctx, releaseTimeout, fmt.Errorf("it took longer than %v", releaseTimeout))
	defer cancel()

	snapshots, errs := snapshotAll(ctx, s, status, api.VolumeStreamOwn, volumes, func() *volumepb.Request { return l.request(reason) })
	for _, taken := range snapshots {
		if taken != nil && taken.Time.After(last) {
			last = taken.Time
		}
	}
	return last, slices.DeleteFunc(errs, func(err error) bool { return err == nil })
}

// SnapshotForCopy returns an automatic snapshot of the present data of each of some volumes, or nil for one that has none.
func SnapshotForCopy(ctx context.Context, s *client.Session, status *api.Status, volumes []string) ([]*Snapshot, error) {
	snapshots, errs := snapshotAll(ctx, s, status, api.VolumeStreamCopy, volumes, func() *volumepb.Request {
		return &volumepb.Request{Operation: volumepb.Operation_OPERATION_SNAPSHOT, Automatic: true}
	})
	return snapshots, cmp.Or(errs...)
}

// snapshotAll sends requests to the owners of some volumes at the same time, so that their instants are close together. The
// results are in the order of the volumes.
func snapshotAll(ctx context.Context, s *client.Session, status *api.Status, prefix string, volumes []string,
	request func() *volumepb.Request) ([]*Snapshot, []error) {
	snapshots, errs := make([]*Snapshot, len(volumes)), make([]error, len(volumes))
	served := map[int]*Client{}
	for i, name := range volumes {
		c := clientOf(ctx, s, prefix, name, volumepb.FixTimeout)
		if exists := c.use(status); !exists || !c.hasData() {
			continue
		}

		// The damage of a volume that no workload uses shows only when its owner tries to serve it.
		if !c.Serving && !c.isOutOfService() {
			release, err := c.borrow()
			if err != nil {
				errs[i] = err
				continue
			}
			defer release()
		}

		if c.isOutOfService() {
			errs[i] = &exit.Error{Code: exit.Failed, Lines: []string{fmt.Sprintf("volume %s is %s", name, c.State)}, Cause: ErrOutOfService}
			continue
		}
		served[i] = c
	}

	if len(served) == 0 {
		return snapshots, errs
	}

	streams, err := client.DialStreams(s)
	if err != nil {
		return snapshots, append(errs, err)
	}
	defer streams.Close()
	defer context.AfterFunc(ctx, streams.Close)()

	var group sync.WaitGroup
	for i, c := range served {
		group.Go(func() { snapshots[i], errs[i] = c.snapshotThrough(streams, request()) })
	}

	group.Wait()
	return snapshots, errs
}

func (c *Client) isOutOfService() bool {
	return !c.Serving && (c.State == api.VolumeUnavailable || c.State == api.VolumeDamaged)
}

// snapshotThrough may run beside other calls, because it does not use the session.
func (c *Client) snapshotThrough(streams *client.Multiplexer, request *volumepb.Request) (*Snapshot, error) {
	request.Group, request.Synchronous = c.Name, c.isSynchronous()

	var reply *volumepb.Reply
	stream, err := streams.OpenRaw(api.StreamVolume, VolumeCellID(c.Owner), c.stream, nil, nil)
	if err == nil {
		defer stream.Close()
		reply, err = volumepb.NewConn(stream).Call(request, nil)
	}

	if err != nil {
		cause := cmp.Or(context.Cause(c.ctx), err).Error()
		return nil, exit.Errorf(exit.Failed, "volume %s on %s: %s", c.Name, client.CellName(c.status, c.Owner), cause)
	}
	if reply.Result == nil {
		return nil, exit.Errorf(exit.Failed, "volume %s: volumed reported no snapshot", c.Name)
	}

	s := snapshotOf(reply.Result)
	s.Cells = []string{c.Owner}
	return s, nil
}

// DescribeDiscarded returns lines that list the snapshots which a restore with --no-undo deletes from a synchronous volume.
func DescribeDiscarded(ctx context.Context, s *client.Session, status *api.Status, volume string, from Source) ([]string, error) {
	if from.Volume != volume || from.Snapshot == "" {
		return nil, nil
	}

	snapshots, err := Snapshots(ctx, s, status, volume)
	count := slices.IndexFunc(snapshots, func(s *Snapshot) bool { return s.Source(volume) == from })
	if count <= 0 {
		return nil, err
	}

	lines := []string{fmt.Sprintf("--no-undo also DELETES the later snapshots of volume %s:", volume)}
	for _, later := range snapshots[:count] {
		lines = append(lines, later.line())
	}
	return lines, nil
}

// line describes the snapshot in a list of those that a command deletes.
func (s *Snapshot) line() string {
	return fmt.Sprintf("  %s  %s  %s", s.ID, s.Time.Local().Format(time.RFC3339), output.Printable(s.kind()))
}

// kind returns the reason for the snapshot, as an operator sees it.
func (s *Snapshot) kind() string {
	kind := s.Reason
	if s.Reason == volumepb.ReasonBeforeRelease && s.Label.Release != 0 {
		kind = fmt.Sprint("end of release ", s.Label.Release)
	}

	switch {
	case s.Branch:
		return "branch"
	case s.Untrusted:
		return kind + " (untrusted)"
	}
	return kind
}
