package volumes

import (
	"bufio"
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
)

// promoteTimeout is how long a cell has to act on a promotion, which involves no election and no copying.
const promoteTimeout = 30 * time.Second

func volumePromoteCommand(a *client.App) *cobra.Command {
	var yes, empty bool
	var owner, from string
	command := onVolume(a, &cobra.Command{
		Use:   "promote VOLUME | --from HOST",
		Short: "Take over the volumes of a dead host, or force one volume to fail over",
		Long: `Makes the reachable host with the newest data the volume's owner. Use this command when the owner is down and the
volume does not fail over by itself, as on two hosts without a witness. The command states which writes will be lost,
and asks for confirmation.

With --from, the command takes over all volumes that wait for a dead host, and their projects start again. It skips a
volume whose remaining replica is damaged, was catching up or is known to lack writes, and names that volume's newest
backup. It then exits with status 3.

First make sure that the missing hosts are switched off, because nothing stops them from writing too.

For a snapshot volume, a previous owner that returns keeps its later writes as a branch; see "colloid volumes resolve".

For a synchronous volume, the newest reachable replica becomes the only replica. Any writes that it lacks are lost
for good. A damaged replica is used only if no other replica is as recent. A replica that was catching up is used
only as a last resort, and a replica that has not finished its first copy is never used.

Two replicas normally both have every write that was saved with fsync, so promoting the second loses none of those.
If the old owner went on alone, Colloid sets its data aside when it returns, and raises an alarm.`,
		Example: "  colloid volumes promote --from host1\n  colloid volumes promote db",
		Args: func(command *cobra.Command, arguments []string) error {
			if from != "" {
				return cobra.MaximumNArgs(0)(command, arguments)
			}
			return cobra.ExactArgs(1)(command, arguments)
		},
	}, func(c *volumeClient, _ []string) error {
		if err := c.limitSuccessors(owner); err != nil {
			return err
		}
		return c.promote(empty, yes)
	})

	promoteOne := command.RunE
	command.RunE = func(command *cobra.Command, arguments []string) error {
		if from == "" {
			return promoteOne(command, arguments)
		}
		return a.With(func(s *client.Session) error { return takeOverHost(command.Context(), s, from, yes) })
	}

	command.Flags().StringVar(&from, "from", "", "take over all volumes that wait for this dead `host`")
	command.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	command.Flags().StringVar(&owner, "owner", "", "continue from the replica on this `host`, even if another is newer")
	command.Flags().BoolVar(&empty, "empty", false, "allow an empty volume if no reachable host has any data")
	command.MarkFlagsMutuallyExclusive("from", "owner")
	command.MarkFlagsMutuallyExclusive("from", "empty")
	return command
}

// limitSuccessors leaves only the replica on the named host to choose from. Replicas that have diverged require a name, because
// neither of them is the newer one.
func (c *volumeClient) limitSuccessors(host string) error {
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
func (c *volumeClient) describePairLoss(successor api.VolumeReplica) string {
	inStep := "it does not know when it was last in step with the other host"
	if !successor.InStepUntil.IsZero() {
		inStep = "it was in step with the other host until " + successor.InStepUntil.Format(time.RFC3339)
	}

	if isStale(successor) {
		return inStep + ", and the other host then went on alone, so those later writes are lost\n" + c.describeBackup()
	}
	return inStep + ", and lacks writes only if the other host went on alone"
}

func isStale(r api.VolumeReplica) bool { return r.Stale || r.Denial == api.DenialTaken }

// describeBackup names the newest backup, and says how to return to it.
func (c *volumeClient) describeBackup() string {
	backup := "no backup of the volume is known"
	if !c.LastBackup.IsZero() {
		backup = "the newest backup has the data of " + c.LastBackup.UTC().Format(time.RFC3339)
	}

	return backup + "; to go back to a backup after the promotion, choose it in `" +
		cmdline.Format("colloid backups ls %s", c.Name) + "`, and run `" +
		cmdline.Format("colloid volumes restore %s --from BACKUP", c.Name) + "`"
}

// successor returns the reachable replica with the newest data. Of equal ones it prefers the owner, which also has
// the writes since its last snapshot, and then one that can run the workloads.
func (c *volumeClient) successor() api.VolumeReplica {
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
func (c *volumeClient) describeLoss(successor api.VolumeReplica) string {
	switch {
	case successor.Damaged:
		// Without its whole log, a replica cannot repair a torn image, or finish a restore that was under way.
		return c.describeRescue("the result can mix old and new data, and any file may be damaged") +
			"\nany writes that this replica lacks are lost: " + successor.Problem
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
func (c *volumeClient) describeRescue(risk string) string {
	return risk + "\n" + c.describeBackup() + "\nto keep the rescued data instead, run `" +
		cmdline.Format("colloid volumes fsck %s --repair", c.Name) + "` and check the application's data\n" +
		"its snapshots may be damaged too, so they can only be exported"
}

// wayOut returns the advice for a volume that is unavailable.
func (c *volumeClient) wayOut() string {
	for _, alarm := range c.status.Alarms {
		if alarm.Code == api.AlarmVolumeUnavailable && alarm.Volume == c.Name && alarm.Hint != "" {
			return client.WithHostNames(c.status, alarm.Hint)
		}
	}
	return "bring the missing hosts back, or look for a backup with `" + cmdline.Format("colloid backups ls %s", c.Name) + "`"
}

func (c *volumeClient) promote(empty, confirmed bool) error {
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
	if !confirmed {
		if err := Confirm(c.app); err != nil {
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

func (c *volumeClient) announce(successor api.VolumeReplica) {
	c.app.Talk("%s will own volume %s; %s", client.CellName(c.status, successor.Cell), c.Name, c.describeLoss(successor))
}

func warnOfOldOwner(a *client.App, host string) {
	a.Talk("Make sure that %s is off. Otherwise it may serve its old data until it reaches the other hosts again.", host)
}

func (c *volumeClient) promotionOf(successor api.VolumeReplica) api.VolumeRequest {
	return api.VolumeRequest{Owner: VolumeCellID(successor.Cell), Epoch: c.Epoch}
}

// beginPromotion sends a request, unless the volume has found an owner since the request was made.
func (c *volumeClient) beginPromotion(q api.VolumeRequest) error {
	if err := c.refresh(); err != nil {
		return err
	}
	if c.Serving || c.Epoch != q.Epoch {
		return exit.Errorf(exit.Failed, "volume %s has found an owner in the meantime; nothing was changed", c.Name)
	}
	return c.request(q)
}

// finishPromotion repeats a request until it has taken effect.
func (c *volumeClient) finishPromotion(q api.VolumeRequest) error {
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

// Confirm asks the operator whether to continue, and returns an error unless the answer is yes.
func Confirm(a *client.App) error {
	a.Talk("Continue? [y/N]")
	answer, _ := bufio.NewReader(a.Input).ReadString('\n') // no input means no
	answer = strings.ToLower(strings.TrimSpace(answer))
	if answer != "y" && answer != "yes" {
		return exit.Errorf(exit.Failed, "nothing was changed\n  To confirm in a script, use --yes.")
	}
	return nil
}

func volumeAcknowledgeCommand(a *client.App) *cobra.Command {
	return onVolume(a, &cobra.Command{
		Use:   "acknowledge VOLUME",
		Short: "Clear the alarm about writes that a failover lost",
		Long: `Prints the periods whose writes were lost, and clears their alarms on all hosts. They stay in
"colloid volumes history". Branches are not affected.`,
		Example: "  colloid volumes acknowledge db",
		Args:    cobra.ExactArgs(1),
	}, func(c *volumeClient, _ []string) error {
		open := slices.DeleteFunc(c.Losses, func(l api.VolumeLoss) bool { return l.Acknowledged })
		if len(open) == 0 {
			a.Data("%s has no unacknowledged loss", c.Name)
		}

		for _, loss := range open {
			if err := c.request(api.VolumeRequest{Acknowledge: []string{loss.ID}}); err != nil {
				return err
			}
			a.Data("%s: acknowledged the loss of any writes %v", c.Name, loss)
			a.Result.Add(client.KindVolume, c.Name, "acknowledged")
		}

		return nil
	})
}
