package volumes

import (
	"path"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

func volumeCheckCommand(a *client.App) *cobra.Command {
	var repair, noUndo bool
	var revert string
	command := onVolume(a, waitsForCommit(&cobra.Command{
		Use:   "fsck VOLUME",
		Short: "Check or repair the file system of a synchronous volume",
		Long: `Runs e2fsck on the volume as it is at one instant. That changes nothing, and the workload keeps running. The exit
status is 1 if the file system needs a repair.

With --repair, the command stops the workload, saves a copy of the whole device on the owner's host, lets e2fsck repair
the volume, and starts the workload again. A repair can remove damaged files or move them to lost+found. The copy stays
until you delete it.

--revert puts such a copy back, with its damage and without anything that was written since. It also stops the workload
and saves a copy first. "colloid volume history" lists the copies.`,
		Example: "  colloid volume fsck db\n  colloid volume fsck db --repair",
		Args:    cobra.ExactArgs(1),
	}), func(c *volumeClient, _ []string) error {
		if noUndo && !repair && revert == "" {
			return exit.Errorf(exit.Usage, "--no-undo needs --repair or --revert")
		}
		if !c.isSynchronous() {
			return exit.Errorf(exit.Failed, "volume %s has no file system of its own: see colloid volume scrub", c.Name)
		}

		if !c.Serving { // its workload may be stopped
			release, err := c.borrow()
			if err != nil {
				return err
			}
			defer release()
		}

		if revert != "" {
			return c.revertFileSystem(path.Base(revert), noUndo)
		}
		if repair {
			return c.repairFileSystem(noUndo)
		}
		return c.checkFileSystem()
	})

	command.Flags().BoolVar(&repair, "repair", false, "stop the workload and repair the file system")
	command.Flags().BoolVar(&noUndo, "no-undo", false, "with --repair or --revert, save no copy of the device")
	command.Flags().StringVar(&revert, "revert", "", "stop the workload and put back the `COPY` that a repair has saved")
	command.MarkFlagsMutuallyExclusive("repair", "revert")
	return command
}

// refuseDamaged keeps a command from stopping the workload of a volume that could not take new data.
func (c *volumeClient) refuseDamaged() error {
	if c.State != api.VolumeDamaged {
		return nil
	}
	return exit.Errorf(exit.Failed, "the file system of volume %s has errors: first run `%s`",
		c.Name, cmdline.Format("colloid volume fsck %s --repair", c.Name))
}

func (c *volumeClient) runCheck(label string, request *volumepb.Request) (*volumepb.Reply, error) {
	reply, err := c.call(c.Owner, label, request)
	for line := range strings.Lines(string(reply.GetData())) {
		// e2fsck knows the device only by this path.
		line = strings.ReplaceAll(strings.TrimSpace(line), "/proc/self/fd/3", c.Name)
		if line != "" {
			c.app.Data("%s", output.Printable(line))
		}
	}
	return reply, err
}

func (c *volumeClient) checkFileSystem() error {
	reply, err := c.runCheck("checking", &volumepb.Request{Operation: volumepb.Operation_OPERATION_CHECK})
	switch {
	case err != nil:
		return err
	case !reply.Clean:
		return exit.Errorf(exit.Failed, "volume %s is damaged: repair it with `%s`",
			c.Name, cmdline.Format("colloid volume fsck %s --repair", c.Name))
	case c.State == api.VolumeDamaged:
		return exit.Errorf(exit.Failed, "volume %s is consistent, but has reported errors: clear them with `%s`",
			c.Name, cmdline.Format("colloid volume fsck %s --repair", c.Name))
	}

	c.app.Data("%s is clean", c.Name)
	return nil
}

// changeFileSystem sends a request for a repair, and reports the way back.
func (c *volumeClient) changeFileSystem(label string, request *volumepb.Request) (*volumepb.Reply, error) {
	if err := c.authorize(c.Owner); err != nil {
		return nil, err
	}

	request.Operation = volumepb.Operation_OPERATION_REPAIR
	reply, err := c.runCheck(label, request)
	if saved := output.Printable(reply.GetCopy()); err == nil && saved != "" {
		c.app.Talk("colloid: the volume as it was before is in %s on %s; delete that file once you have checked the data",
			saved, client.CellName(c.status, c.Owner))
		c.app.Talk("colloid: to undo, run `%s`", cmdline.Format("colloid volume fsck %s --revert %s", c.Name, path.Base(saved)))
	}

	return reply, err
}

func (c *volumeClient) revertFileSystem(name string, noUndo bool) error {
	reply, err := c.changeFileSystem("reverting", &volumepb.Request{Revert: name, NoUndo: noUndo})
	if err != nil {
		return err
	}

	c.app.Data("%s reverted to %s", c.Name, name)
	c.app.Result.Add(client.KindVolume, c.Name, "reverted")
	if !reply.Clean {
		c.app.Talk("warning: the file system has the errors of that copy again")
	}
	return nil
}

func (c *volumeClient) repairFileSystem(noUndo bool) error {
	reply, err := c.changeFileSystem("repairing", &volumepb.Request{NoUndo: noUndo})
	if err != nil {
		return err
	}
	if !reply.Clean {
		return exit.Errorf(exit.Failed, "volume %s still has errors: repeat the repair, or export a snapshot and import it "+
			"into a new volume", c.Name)
	}

	err = c.await("it to be mounted again", func() (bool, error) { return c.Serving && c.State != api.VolumeDamaged, nil })
	if err == nil {
		c.app.Data("%s repaired", c.Name)
		c.app.Result.Add(client.KindVolume, c.Name, "repaired")
	}
	return err
}
