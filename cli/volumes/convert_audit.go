package volumes

import (
	"bytes"
	"fmt"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/ipc/volumepb"
)

// copyAudit has two hosts confirm the copy of a volume, because a conversion then removes the original. All requests and
// replies pass through the session's cell, which could otherwise make up a copy that never happened.
type copyAudit struct {
	session        *client.Session
	source, target *volumeClient
	earlier        []*volumepb.Summary // the source's snapshots from before the copy
}

// beginAudit confirms that the workloads are held. It returns nil if the session's cell is believed, or is the only one.
func (v *conversion) beginAudit(source, target *volumeClient) (*copyAudit, error) {
	isSigned, err := v.session.RequiresSignatures()
	if err != nil || !isSigned || !v.session.HasWitness() {
		return nil, err
	}

	ask := func(host *client.Session) ([]*volumepb.Summary, error) {
		c, err := source.through(host)
		if err != nil {
			return nil, err
		}
		if !v.isHeld(c) {
			return nil, fmt.Errorf("%s does not see that the workloads of %s are stopped for the conversion", host.Path, c.Name)
		}
		return c.snapshotsOn(c.Owner)
	}

	earlier, err := client.AgreeOn(v.session, "volume "+source.Name, ask, snapshotIDs)
	return &copyAudit{v.session, source, target, earlier}, err
}

func snapshotIDs(snapshots []*volumepb.Summary) any {
	var ids [][]byte
	for _, s := range snapshots {
		ids = append(ids, s.Id)
	}
	return ids
}

// confirm checks that the source took a snapshot after the audit began, and that most replicas of the target have it.
func (a *copyAudit) confirm(last *volumepb.Summary) error {
	if a == nil {
		return nil
	}

	isLast := func(s *volumepb.Summary) bool { return bytes.Equal(s.Id, last.Id) }
	return a.session.Check("the copy of "+a.source.Name, func(host *client.Session) error {
		source, err := a.source.through(host)
		if err != nil {
			return err
		}

		snapshots, err := source.snapshotsOn(source.Owner)
		if err != nil {
			return err
		}

		at := slices.IndexFunc(snapshots, isLast)
		if at < 0 || slices.ContainsFunc(a.earlier, isLast) {
			return fmt.Errorf("volume %s has no new snapshot %s", source.Name, shortSnapshot(last))
		}

		target, err := a.target.through(host)
		if err == nil && !target.hasCopyOf(snapshots[at]) {
			err = fmt.Errorf("the new volume %s lacks the data, although %s has reported a copy", target.Name, a.session.Path)
		}
		return err
	})
}

// through returns a client of the same volume that uses another host.
func (c *volumeClient) through(host *client.Session) (*volumeClient, error) {
	other := *c
	other.session = host
	return &other, other.refresh()
}

func (c *volumeClient) snapshotsOn(cell string) ([]*volumepb.Summary, error) {
	reply, err := c.call(cell, "", &volumepb.Request{Operation: volumepb.Operation_OPERATION_HISTORY})
	return reply.GetSnapshots(), err
}

// hasCopyOf reports whether most replicas have the data of another volume's snapshot.
func (c *volumeClient) hasCopyOf(original *volumepb.Summary) bool {
	isCopy := func(s *volumepb.Summary) bool { return s.IsConversionOf(original.Id) }

	copies := 0
	for _, r := range c.Replicas {
		snapshots, err := c.snapshotsOn(r.Cell)
		if err != nil {
			c.app.TalkOnce("warning: a replica does not count as a copy, because it cannot be checked: %v", err)
		}
		if slices.ContainsFunc(snapshots, isCopy) {
			copies++
		}
	}
	return copies > c.Factor/2
}
