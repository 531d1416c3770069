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
	command := onVolume(a, &cobra.Command{
		Use:   "promote VOLUME",
		Short: "Replace an owner that is down, and accept the loss",
		Long: `Makes the reachable cell with the newest snapshot the owner, when that does not happen by itself: the loss would
exceed max_loss, there is no majority, or no_failover is set. It states which writes will be lost and asks for confirmation.

Make sure that the missing cells are switched off: nothing stops them from writing too. If the previous owner returns, it
keeps its later writes as a branch.

For a synchronous volume, the most recent reachable replica becomes the only one. The writes that it lacks are unknown,
and are lost: there are no branches. A damaged replica is used only if no other is as recent, and one that was catching up
only if there is no other. One that has not finished its first copy has no usable data.`,
		Example: "  colloid volumes promote db",
		Args:    cobra.ExactArgs(1),
	}, func(c *volumeClient, _ []string) error { return c.promote(empty, yes) })

	command.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	command.Flags().BoolVar(&empty, "empty", false, "allow an empty volume if no reachable cell has any data")
	return command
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
		return "this loses any writes that only the missing cells have, and " + successor.Problem + "\nafterwards, run `" +
			cmdline.Format("colloid volumes fsck %s", c.Name) + "` and check the application's data\n" + c.describeRescue()
	case successor.Mixed:
		return "its replica was catching up, so it mixes old and new data, and any file may be damaged\nafterwards, run `" +
			cmdline.Format("colloid volumes fsck %s --repair", c.Name) + "` and check the application's data\n" + c.describeRescue()
	case c.Replication == api.ReplicationSync:
		return "without a majority, this loses any writes that only the missing cells have"
	case successor.Cell == c.Owner && successor.Head.Number != 0:
		return "it keeps its own data, but any takeover by the missing cells is overruled or overrules it"
	case c.OnlyHostDirectories:
		return "it will use its own host directory, whatever that holds"
	case !successor.HasData:
		return "it will start with an empty volume"
	}

	loss := "this loses any writes " + c.AtRisk.String()
	if c.AtRisk.To.IsZero() {
		loss = "this loses any writes that only the missing cells have"
	}
	if len(c.HostDirectories) > 0 {
		loss += ", and host directories are not copied"
	}

	return loss
}

// describeRescue says what becomes of the snapshots of a replica that is damaged or was catching up. They are in the same device.
func (c *volumeClient) describeRescue() string {
	return "its snapshots may be damaged too, so they can only be exported; unless the data proves sound, choose a backup from " +
		"before the failure in `" + cmdline.Format("colloid backups ls %s", c.Name) + "`, and run `" +
		cmdline.Format("colloid volumes restore %s --from BACKUP", c.Name) + "`"
}

// wayOut returns the advice for a volume that is unavailable.
func (c *volumeClient) wayOut() string {
	for _, alarm := range c.status.Alarms {
		if alarm.Code == api.AlarmVolumeUnavailable && alarm.Volume == c.Name && alarm.Hint != "" {
			return client.WithHostNames(c.status, alarm.Hint)
		}
	}
	return "bring the missing cells back, or look for a backup with `" + cmdline.Format("colloid backups ls %s", c.Name) + "`"
}

func (c *volumeClient) promote(empty, confirmed bool) error {
	if c.Serving {
		return exit.Errorf(exit.Failed, "volume %s is being served by %s; to move it, drain that cell", c.Name,
			client.CellName(c.status, c.Owner))
	}

	best := c.successor()
	if c.OnlyHostDirectories && len(c.Candidates) == 0 {
		return exit.Errorf(exit.Failed, "no reachable cell offers the host directory of volume %s: run "+
			"`colloid cluster policy add runnerd 'bind NAME PATH' --host HOST`", c.Name)
	}

	empty = empty || c.OnlyHostDirectories
	ownsSnapshot := best.Cell == c.Owner && best.Head.Number != 0
	hasData := best.HasData || ownsSnapshot
	if !hasData && c.isSynchronous() {
		return exit.Errorf(exit.Failed, "no reachable cell has a replica of volume %s that it can continue from: %s",
			c.Name, c.wayOut())
	}
	if !hasData && !empty {
		return exit.Errorf(exit.Failed, "no reachable cell has data of volume %s; add --empty to start without it", c.Name)
	}

	epoch, name := c.Epoch, client.CellName(c.status, best.Cell)
	c.app.Talk("%s will own volume %s; %s", name, c.Name, c.describeLoss(best))
	if !confirmed {
		if err := Confirm(c.app); err != nil {
			return err
		}
	}

	c.timeout = promoteTimeout
	requested := false
	err := c.await(name+" to take over", func() (bool, error) {
		if !requested && (c.Serving || c.Epoch != epoch) {
			return false, exit.Errorf(exit.Failed, "volume %s has found an owner in the meantime; nothing was changed", c.Name)
		}
		if c.Epoch != epoch {
			return true, nil
		}
		requested = true
		return false, c.request(api.VolumeRequest{Owner: VolumeCellID(best.Cell), Epoch: epoch, Empty: empty})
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
		return exit.Errorf(exit.Failed, "nothing was changed; to confirm in a script, use --yes")
	}
	return nil
}

func volumeAcknowledgeCommand(a *client.App) *cobra.Command {
	return onVolume(a, &cobra.Command{
		Use:   "acknowledge VOLUME",
		Short: "Clear the alarm about writes that a failover lost",
		Long: `Prints the periods whose writes were lost, and clears their alarms on all cells. They stay in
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

func volumeReassignCommand(a *client.App) *cobra.Command {
	return onVolume(a, waitsForCommit(&cobra.Command{
		Use:   "reassign VOLUME",
		Short: "Let a workload with a host directory move to another host",
		Long: `A host directory ties its workload to one cell, even if that cell is drained. This command moves the workload,
once, to the best other cell whose policy offers the directory. Colloid does not copy the directory: do that first.
If the cell is down, use "colloid volumes promote".`,
		Example: "  colloid volumes reassign media",
		Args:    cobra.ExactArgs(1),
	}), func(c *volumeClient, _ []string) error {
		owner, epoch := c.Owner, c.Epoch
		switch {
		case !c.Tied:
			return exit.Errorf(exit.Failed, "volume %s has no host directory; to move it, drain its cell", c.Name)
		case !c.Serving:
			return exit.Errorf(exit.Failed, "volume %s is not being served: see colloid volumes promote", c.Name)
		case !slices.ContainsFunc(c.Candidates, func(cell string) bool { return cell != owner }):
			return exit.Errorf(exit.Failed, "no other cell can run the workloads of volume %s: run "+
				"`colloid cluster policy add runnerd 'bind NAME PATH' --host HOST` for another host", c.Name)
		}

		err := c.await("the volume to move", func() (bool, error) {
			if c.Owner != owner {
				return true, nil
			}
			return false, c.request(api.VolumeRequest{Release: true, Epoch: epoch})
		})
		if err == nil {
			a.Data("%s is now owned by %s", c.Name, client.CellName(c.status, c.Owner))
			a.Result.Add(client.KindVolume, c.Name, "moved")
		}

		return err
	})
}
