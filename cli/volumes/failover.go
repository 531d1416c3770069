package volumes

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
)

// promoteTimeout is how long a cell has to act on a promotion, which involves no election and no copying.
const promoteTimeout = 30 * time.Second

// PromoteOptions holds the flags of "colloid volumes promote".
type PromoteOptions struct {
	Yes   bool
	Empty bool
	Owner string
}

// Promote forces a failover.
func (c *Client) Promote(o PromoteOptions) error {
	if err := c.limitSuccessors(o.Owner); err != nil {
		return err
	}
	return c.promote(o.Empty, o.Yes)
}

// limitSuccessors leaves only the replica on the named host to choose from. Replicas that have diverged require a name, because
// neither of them is the newer one.
func (c *Client) limitSuccessors(host string) error {
	hasDiverged := slices.ContainsFunc(c.Replicas, func(r api.VolumeReplica) bool { return r.Diverged })
	if host == "" && hasDiverged {
		return exit.Errorf(exit.Failed, "each replica of volume %s may have writes that the other lacks\n"+
			"  Name the host whose data should continue with --owner.", c.Name)
	}
	if host == "" {
		return nil
	}

	isNamed := func(r api.VolumeReplica) bool { return r.Cell == host || client.CellName(c.status, r.Cell) == host }
	i := slices.IndexFunc(c.Replicas, isNamed)
	if i < 0 || !c.Replicas[i].Reachable || !c.Replicas[i].HasData {
		return exit.Errorf(exit.Failed, "%s is not a reachable host with data of volume %s\n  List the replicas with `colloid volumes`.",
			host, c.Name)
	}

	c.Replicas = c.Replicas[i : i+1]
	return nil
}

// describePairLoss is describeLoss for one of two replicas, which often cannot know whether the other has gone on alone.
func (c *Client) describePairLoss(successor api.VolumeReplica) string {
	inStep := "it does not know when it was last in step with the other host"
	if !successor.InStepUntil.IsZero() {
		inStep = "it was in step with the other host until " + successor.InStepUntil.Format(time.RFC3339)
	} else if !successor.LastWrite.IsZero() {
		inStep = "its copy got its last write at about " + successor.LastWrite.Format(time.RFC3339)
	}

	if isStale(successor) {
		return inStep + ", and the other host then went on alone, so those later writes are lost\n  " + c.describeBackup()
	}
	return inStep + ", and lacks writes only if the other host went on alone"
}

func isStale(r api.VolumeReplica) bool { return r.Stale || r.Denial == api.DenialTaken }

// describeBackup names the newest backup, and says how to return to it.
func (c *Client) describeBackup() string {
	backup := "No backup of the volume is known"
	if !c.LastBackup.IsZero() {
		backup = "The newest backup has the data of " + c.LastBackup.UTC().Format(time.RFC3339)
	}

	return backup + ". To go back to a backup after the promotion, choose it in `" +
		cmdline.Format("colloid backups ls %s", c.Name) + "`, and run `" +
		cmdline.Format("colloid volumes restore %s --from BACKUP", c.Name) + "`."
}

// successor returns the reachable replica with the newest data. Of equal ones it prefers the owner, which also has
// the writes since its last snapshot, and then one that can run the workloads.
func (c *Client) successor() api.VolumeReplica {
	preference := func(r api.VolumeReplica) int {
		switch {
		case r.Damaged || r.Mixed:
			return -1
		case r.Cell == c.Owner:
			return 2
		case slices.Contains(c.Candidates, r.Cell):
			return 1
		}
		return 0
	}

	best := api.VolumeReplica{Cell: c.status.Cell.ID}
	if i := slices.IndexFunc(c.Candidates, func(cell string) bool { return cell != c.Owner }); i >= 0 {
		best.Cell = c.Candidates[i]
	}

	for _, r := range c.Replicas {
		order := cmp.Or(cmp.Compare(r.Head.Epoch, best.Head.Epoch), cmp.Compare(r.Head.Number, best.Head.Number),
			cmp.Compare(preference(r), preference(best)))
		if r.Reachable && !r.Offline && order > 0 {
			best = r
		}
	}

	return best
}

// describeLoss returns what making a replica the owner gives up.
func (c *Client) describeLoss(successor api.VolumeReplica) string {
	switch {
	case successor.Damaged:
		// Without its whole log, a replica cannot repair a torn image, or finish a restore that was under way.
		return c.describeRescue("the result can mix old and new data, and any file may be damaged\n" +
			"  Any writes that this replica lacks are lost: " + output.Printable(successor.Problem) + ".")
	case successor.Mixed:
		return c.describeRescue("its replica was catching up, so it mixes old and new data, and any file may be damaged")
	case successor.Diverged:
		return "the writes that only the other host has are set aside on that host"
	case c.isSynchronous() && c.Factor == 2:
		return c.describePairLoss(successor)
	case successor.Stale:
		// Damage to the last seconds of a log looks like a power cut to the replica itself.
		return c.describeRescue("its replica lacks acknowledged writes, and if damage has caused that, it can mix old and new data")
	case c.Replication == api.ReplicationSync:
		return "without a majority, this loses any writes that only the missing hosts have"
	case successor.Cell == c.Owner && successor.Head.Number != 0:
		return "the host keeps its own data, but if the missing hosts have taken over meanwhile, only one side's writes remain current"
	case !successor.HasData:
		return "it will start with an empty volume"
	}

	if c.AtRisk.To.IsZero() {
		return "this loses any writes that only the missing hosts have"
	}
	return "this loses any writes " + c.AtRisk.String()
}

// describeRescue adds the way back to sound data to the risk of a replica that is damaged or was catching up. Its snapshots are
// no such way, because they are in the same device.
func (c *Client) describeRescue(risk string) string {
	return risk + "\n  Afterwards, run `" + cmdline.Format("colloid volumes fsck %s --repair", c.Name) +
		"`, and check the application's data.\n  " + c.describeBackup() +
		"\n  The volume's snapshots may be damaged too, so they can only be exported."
}

// Unavailable returns the error for a restore of a volume that has no working owner. The steps that lose least come first.
func Unavailable(v api.VolumeStatus) error {
	err := exit.Errorf(exit.Failed, "volume %s is unavailable, so nothing was changed", v.Name)
	if slices.ContainsFunc(v.Replicas, func(r api.VolumeReplica) bool { return !r.Reachable || !r.Damaged }) {
		err = exit.WithLine(err, "  Bring the volume's hosts and disks back if you can, which loses no data.")
	}
	if slices.ContainsFunc(v.Replicas, func(r api.VolumeReplica) bool { return r.Reachable && r.HasData }) {
		return exit.WithLine(err, "  To rescue the remaining data, run `"+cmdline.Format("colloid volumes promote %s", v.Name)+
			"`. That data may be newer than any backup, and you can still restore afterwards.")
	}
	return exit.WithLine(err, "  If all replicas are lost, delete the volume's workloads, run `"+
		cmdline.Format("colloid volumes rm %s", v.Name)+"`, and restore from a backup.")
}

// wayOut returns the advice for a volume that is unavailable.
func (c *Client) wayOut() string {
	for _, alarm := range c.status.Alarms {
		if alarm.Code == api.AlarmVolumeUnavailable && alarm.Volume == c.Name && alarm.Hint != "" {
			return client.WithHostNames(c.status, alarm.Hint)
		}
	}
	return "bring the missing hosts back, or look for a backup with `" + cmdline.Format("colloid backups ls %s", c.Name) + "`"
}

func (c *Client) promote(empty, confirmed bool) error {
	if c.Serving {
		return exit.Errorf(exit.Failed, "volume %s is being served by %s\n  To move it, drain that host.", c.Name,
			client.CellName(c.status, c.Owner))
	}

	best := c.successor()
	ownsSnapshot := best.Cell == c.Owner && best.Head.Number != 0
	hasData := best.HasData || ownsSnapshot
	if !hasData && c.isSynchronous() {
		return exit.Errorf(exit.Failed, "no reachable host has a replica of volume %s that it can continue from: %s",
			c.Name, c.wayOut())
	}
	if !hasData && !empty {
		return exit.Errorf(exit.Failed, "no reachable host has data of volume %s\n  Add --empty to start without it.", c.Name)
	}

	c.announce(best)
	if c.Owner != "" && c.Owner != best.Cell && !best.Diverged && !c.isReachable(c.Owner) {
		warnOfOldOwner(c.app, client.CellName(c.status, c.Owner))
	}
	if Serves(c.session.StatusOfPeer(c.Owner), c.Name) {
		c.app.Talk("warning: %s still serves the volume, so the promotion sets its latest writes aside", client.CellName(c.status, c.Owner))
	}
	if !confirmed {
		if err := c.app.Confirm(); err != nil {
			return err
		}
	}

	q := c.promotionOf(best)
	q.Empty = empty
	if err := c.beginPromotion(q); err != nil {
		return err
	}
	return c.finishPromotion(q)
}

func (c *Client) announce(successor api.VolumeReplica) {
	c.app.TalkGrouped([]string{fmt.Sprintf("%s will own volume %s; %s", client.CellName(c.status, successor.Cell), c.Name, c.describeLoss(successor))})
}

func warnOfOldOwner(a *client.App, host string) {
	a.Talk("Make sure that %s is off. If it is only cut off, it may still accept writes, which the promoted volumes will lack.", host)
}

func (c *Client) promotionOf(successor api.VolumeReplica) api.VolumeRequest {
	return api.VolumeRequest{Owner: VolumeCellID(successor.Cell), Epoch: c.Epoch}
}

// beginPromotion sends a request, unless the volume has found an owner since the request was made.
func (c *Client) beginPromotion(q api.VolumeRequest) error {
	if err := c.refresh(); err != nil {
		return err
	}
	if c.Serving || c.Epoch != q.Epoch {
		return exit.Errorf(exit.Failed, "volume %s has found an owner in the meantime; nothing was changed", c.Name)
	}
	return c.request(q)
}

// finishPromotion repeats a request until it has taken effect.
func (c *Client) finishPromotion(q api.VolumeRequest) error {
	c.timeout = promoteTimeout
	err := c.await("the new owner of "+c.Name+" to take over", func() (bool, error) {
		if c.Epoch != q.Epoch {
			return true, nil
		}
		return false, c.request(q)
	})
	if err == nil {
		c.app.Data("%s is now owned by %s", c.Name, client.CellName(c.status, c.Owner))
		c.app.Result.Add(client.KindVolume, c.Name, "moved")
	}

	return err
}

// Acknowledge clears the alarms about the writes that failovers have lost.
func (c *Client) Acknowledge() error {
	open := slices.DeleteFunc(c.Losses, func(l api.VolumeLoss) bool { return l.Acknowledged })
	if len(open) == 0 {
		c.app.Data("%s has no unacknowledged loss", c.Name)
	}

	for _, loss := range open {
		if err := c.request(api.VolumeRequest{Acknowledge: []string{loss.ID}}); err != nil {
			return err
		}
		c.app.Data("%s: acknowledged the loss of any writes %v", c.Name, loss)
		c.app.Result.Add(client.KindVolume, c.Name, "acknowledged")
	}

	return nil
}
