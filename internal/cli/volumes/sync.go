package volumes

import (
	"github.com/spf13/cobra"

	"colloid.net/internal/cli/exit"
	"colloid.net/ipc/api"
)

func (c *volumeClient) isSynchronous() bool { return c.Replication == api.ReplicationSync }

// checkKind refuses a command that needs snapshots if the volume is synchronous.
func (c *volumeClient) checkKind(command *cobra.Command) error {
	if !c.isSynchronous() {
		return nil
	}
	switch command.Name() {
	case "rm", "promote":
		return nil
	case "export":
		if !command.Flags().Changed("snapshot") {
			return nil
		}
	case "import":
		if force, _ := command.Flags().GetBool("force"); force {
			return nil
		}
		return exit.Errorf(exit.Failed, "volume %s is synchronous, so an import cannot be undone: export it first, and add --force", c.Name)
	case "resolve":
		if command.Flags().Changed("force") {
			return nil
		}
		return exit.Errorf(exit.Failed, "volume %s is synchronous, so it has no branches", c.Name)
	case "acknowledge", "release":
		return exit.Errorf(exit.Failed, "volume %s is synchronous, so there is nothing to %s", c.Name, command.Name())
	}
	return exit.Errorf(exit.Failed, "`colloid volume %s` needs snapshots, which the synchronous volume %s does not have; "+
		"use `colloid volume export` and `import`", command.Name(), c.Name)
}

// syncRisk describes what the loss of its owner would cost a synchronous volume.
func syncRisk(v *api.VolumeStatus) string {
	var members, voters int
	for _, r := range v.Replicas {
		if r.Member {
			members++
		}
		if r.Voter {
			voters++
		}
	}
	switch {
	case voters > 1:
		return "nothing"
	case members > 1:
		return "recent writes"
	}
	return "everything"
}
