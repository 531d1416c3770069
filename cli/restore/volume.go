package restore

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/backups"
	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
)

// ExtendVolumeRestore lets the command `colloid volumes restore`, below parent, take its data from a time or a backup.
func ExtendVolumeRestore(a *client.App, parent *cobra.Command) *cobra.Command {
	command, _, _ := parent.Find([]string{"restore"}) // package volumes adds it
	var c choice
	c.Register(command)
	command.MarkFlagsMutuallyExclusive("at", "accept-damage")
	command.MarkFlagsMutuallyExclusive("at", "from", "only")

	command.Use = "restore VOLUME SNAPSHOT|--at TIME|--from BACKUP"
	command.Short = "Replace one volume's data with a snapshot or a backup"
	command.Long += `

With --at or --from, it shows the state that it has found, and asks for confirmation. Other volumes and the workloads'
definitions stay as they are; to return a whole project, use "colloid restore".`
	command.Example += "\n  colloid volumes restore db --at 2h\n  colloid volumes restore db --from latest"
	command.Args = cobra.RangeArgs(1, 2)

	restoreSnapshot := command.RunE
	command.RunE = func(command *cobra.Command, arguments []string) error {
		isChosen := c.IsSet()
		if isChosen == (len(arguments) == 2) {
			return exit.Errorf(exit.Usage, "name either a snapshot, a time with --at, or a backup with --from")
		}
		if !isChosen {
			return restoreSnapshot(command, arguments)
		}
		if err := c.parse(); err != nil {
			return err
		}

		timeout, _ := command.Flags().GetDuration("timeout")
		yes, _ := command.Flags().GetBool("yes")
		noUndo, _ := command.Flags().GetBool("no-undo")
		c.acceptsDamage, _ = command.Flags().GetBool("accept-damage")
		return a.With(func(s *client.Session) error {
			return c.replaceData(command.Context(), s, arguments[0], timeout, yes, noUndo)
		})
	}

	return parent
}

func (c choice) replaceData(ctx context.Context, s *client.Session, name string, timeout time.Duration, yes, noUndo bool) error {
	v, err := volumes.Find(ctx, s, name)
	if err != nil {
		return exit.WithLine(err, "  To bring back a volume together with its workloads, use `colloid restore PROJECT`.")
	}

	if v.State == api.VolumeUnavailable {
		return volumes.Unavailable(v)
	}

	fate := "kept as a snapshot"
	if noUndo {
		if v.Replication != api.ReplicationSync {
			return exit.Errorf(exit.Failed, "--no-undo is only for synchronous volumes\n  To free some space, see `colloid volumes df`.")
		}
		fate = "discarded WITHOUT a snapshot"
	}

	state, err := c.findVolumeState(ctx, s, v.Name, func(found foundState) error {
		restoreFrom := func(id string) string { return cmdline.Format("colloid volumes restore %s --from %s", v.Name, id) }
		return c.checkDoubts(found.listed, *found.Backup, []string{v.Name}, restoreFrom)
	})
	if err != nil {
		return err
	}

	s.App.Talk("REPLACE the data of volume %s with %v from %s; the current data is %s", v.Name,
		state.Source, backups.DescribeTime(state.Time), fate)

	status, err := s.Status()
	if err != nil {
		return err
	}
	if warning := volumes.RevocationWarning(status); warning != "" {
		s.App.Talk("%s", warning)
	}

	if noUndo {
		lines, err := volumes.DescribeDiscarded(ctx, s, status, v.Name, state.Source)
		if err != nil {
			return err
		}
		for _, line := range lines {
			s.App.Talk("%s", line)
		}
	}

	if !yes {
		if err := s.App.Confirm(); err != nil {
			return err
		}
	}

	state.Source.AcceptDamage = c.acceptsDamage
	target := volumes.Target{Name: v.Name, IsAlone: true, NoUndo: noUndo, Timeout: timeout, Ticket: deploy.NewRestoreID()}
	if err := target.Prepare(ctx, s, state.Source); err != nil {
		return exit.WithLine(err, "nothing was changed")
	}
	return target.Restore(ctx, s, state.Source)
}

// NewFinder returns the flags with which `colloid volumes files` and `colloid volumes export` select a state.
func NewFinder() volumes.Finder { return &choice{} }

// IsSet implements volumes.Finder.
func (c *choice) IsSet() bool { return c.atText != "" || c.from != "" }

// Find implements volumes.Finder.
func (c *choice) Find(ctx context.Context, s *client.Session, volume string) (volumes.Source, error) {
	if err := c.parse(); err != nil {
		return volumes.Source{}, err
	}

	state, err := c.findVolumeState(ctx, s, volume, func(found foundState) error {
		if saved, _ := found.Backup.Volume(volume); len(saved.Newer) > 0 {
			s.App.Talk("warning: the volume had gone back in time before this backup, and backup %s has newer data", saved.Newer[0])
		}
		return nil
	})
	if err == nil {
		s.App.Talk("found %v from %s", state.Source, backups.DescribeTime(state.Time))
	}
	return state.Source, err
}

// findVolumeState returns the state that the flags select. If that is in a backup, it must pass checkBackup.
func (c choice) findVolumeState(ctx context.Context, s *client.Session, name string, checkBackup func(foundState) error) (VolumeState, error) {
	found, err := c.findVolume(ctx, s, name)
	if err != nil {
		return VolumeState{}, err
	}

	state, exists := found.Volumes[name]
	if !exists {
		return state, exit.Errorf(exit.Failed, "backup %s has no volume %s\n  List the backups with `colloid backups ls`.", found.Backup.ID, name)
	}
	if found.Backup != nil {
		return state, checkBackup(found)
	}
	return state, nil
}

func (c choice) findVolume(ctx context.Context, s *client.Session, name string) (foundState, error) {
	if c.from == "" {
		return c.findState(ctx, s, name, []string{name})
	}

	u, err := backups.FindUnit(ctx, s, c.cell)
	if err != nil {
		return foundState{}, err
	}

	listed, err := u.List()
	if err != nil {
		return foundState{}, err
	}

	b, err := c.choose(listed, name, u.Status.Cell.Cluster)
	if err != nil {
		err = fmt.Errorf("%w\n  List the backups with `colloid backups ls`.", err)
	}
	return foundState{stateOf(b, u.Cell), u, listed}, u.Explain(cmp.Or(err, u.CheckTrusted()))
}
