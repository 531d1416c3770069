package volumes

import (
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

// CheckOptions holds the flags of "colloid volumes fsck".
type CheckOptions struct {
	Repair bool
	NoUndo bool
}

// Check checks or repairs the file system of a synchronous volume.
func (c *Client) Check(o CheckOptions) error {
	if o.NoUndo && !o.Repair {
		return exit.Errorf(exit.Usage, "--no-undo needs --repair")
	}
	if !c.isSynchronous() {
		return exit.Errorf(exit.Failed, "volume %s has no file system of its own\n  To verify its data, use `colloid volumes scrub`.", c.Name)
	}

	if !c.Serving { // its workload may be stopped
		release, err := c.borrow()
		if err != nil {
			return err
		}
		defer release()
	}

	if o.Repair {
		return c.repairFileSystem(o.NoUndo)
	}
	return c.checkFileSystem()
}

func (c *Client) runCheck(label string, request *volumepb.Request) (*volumepb.Reply, error) {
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

func (c *Client) checkFileSystem() error {
	reply, err := c.runCheck("checking", &volumepb.Request{Operation: volumepb.Operation_OPERATION_CHECK})
	hasLostSectors := false
	if reply.GetError() != "" {
		hasLostSectors = c.awaitLostSectors()
	}

	switch {
	case hasLostSectors:
		return exit.WithLine(err, "  The volume has lost sectors. Repair it with `"+cmdline.Format("colloid volumes fsck %s --repair", c.Name)+"`.")
	case err != nil:
		return err
	case !reply.Clean:
		return exit.Errorf(exit.Failed, "volume %s is damaged\n  Repair it with `%s`.",
			c.Name, cmdline.Format("colloid volumes fsck %s --repair", c.Name))
	case c.State == api.VolumeDamaged:
		return exit.Errorf(exit.Failed, "volume %s is consistent, but has reported errors\n  Clear them with `%s`.",
			c.Name, cmdline.Format("colloid volumes fsck %s --repair", c.Name))
	}

	c.app.Data("%s is clean", c.Name)
	return nil
}

func (c *Client) repairFileSystem(noUndo bool) error {
	if err := c.authorize(c.Owner); err != nil {
		return err
	}

	reply, err := c.runCheck("repairing", &volumepb.Request{Operation: volumepb.Operation_OPERATION_REPAIR, NoUndo: noUndo})
	if err != nil {
		return err
	}

	c.noUndo = noUndo
	c.suggestUndo(reply)
	if !reply.Clean {
		return exit.Errorf(exit.Failed, "volume %s still has errors\n  Repeat the repair, or restore a snapshot or a backup.", c.Name)
	}

	err = c.await("it to be mounted again", func() (bool, error) { return c.Serving && c.State != api.VolumeDamaged, nil })
	if err != nil {
		return err
	}
	if err := c.checkDropped(reply); err != nil {
		return exit.WithLine(err, "  The file system is repaired. Replace or delete those files.")
	}

	c.app.Data("%s repaired", c.Name)
	c.app.Result.Add(client.KindVolume, c.Name, "repaired")
	return nil
}
