package backups

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/cli/volumes"
	"colloid.net/cli/workloads"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// restore is one run of "colloid backup restore".
type restore struct {
	*unit
	app              *client.App
	from             string
	isVolume         bool // --volume
	all, yes, dryRun bool
	wait             bool
	timeout          time.Duration
	backup           api.Backup
	isSigned         bool // the cluster requires signed changes
}

func restoreCommand(a *client.App) *cobra.Command {
	r := &restore{app: a}
	command := onUnit(a, &cobra.Command{
		Use:   "restore VOLUME|PROJECT|--all",
		Short: "Restore a volume, a project or everything",
		Long: `Restores from the newest complete backup. If several clusters have one there, choose with --from. Workloads that
do not exist are created, and start only when all data is in place. Workloads that exist keep their present definitions;
to go back to those in the backup, delete them first. A backup has the revisions that were serving, and their pushed images.

A volume that exists is replaced after confirmation, as by "colloid volume import": its workloads restart, and the replaced
data is kept as a snapshot. If the command is interrupted, run it again.

The data passes through this machine, so run the command on a host if the volumes are large.`,
		Example: "  colloid backup restore --all\n  colloid backup restore shop\n  colloid backup restore shop-db-0 --from 3f9a1c0b72de",
		Args:    cobra.MaximumNArgs(1),
		PreRunE: func(_ *cobra.Command, arguments []string) error {
			if r.all == (len(arguments) == 1) {
				return exit.Errorf(exit.Usage, "name a volume or a project, or use --all")
			}
			return nil
		},
	}, func(u *unit, arguments []string) error {
		r.unit = u
		return r.run(strings.Join(arguments, ""))
	})

	command.Flags().StringVar(&r.from, "from", "", "restore from this `BACKUP` of \"colloid backups ls\"")
	command.Flags().BoolVar(&r.all, "all", false, "restore all workloads and volumes")
	command.Flags().BoolVar(&r.isVolume, "volume", false, "restore the volume with this name, even if a project has it too")
	command.MarkFlagsMutuallyExclusive("volume", "all")
	command.Flags().BoolVarP(&r.yes, "yes", "y", false, "do not ask for confirmation")
	command.Flags().BoolVar(&r.dryRun, "dry-run", false, "print the changes without making them")
	command.Flags().DurationVar(&r.timeout, "timeout", 10*time.Minute, "maximum time to wait for each volume, and for the workloads")
	command.Flags().BoolVar(&r.wait, "wait", true, "wait until the workloads serve, as \"colloid apply --wait\" does")
	return command
}

func (r *restore) run(name string) error {
	if err := r.chooseBackup(name); err != nil {
		return err
	}

	t := targetIn(r.backup, name)
	if r.isVolume {
		if _, exists := r.backup.Volume(name); !exists {
			return exit.Errorf(exit.Failed, "backup %s has no volume %.80q: see `colloid backups ls`", r.backup.ID, name)
		}
		t = target{volume: name}
	}

	p, err := r.plan(name, t)
	if err != nil {
		return err
	}
	if err := r.checkAvailable(p.replaced); err != nil {
		return err
	}

	for _, line := range p.describe() {
		r.app.Talk("  %s", line)
	}

	for _, definitions := range [][]workloads.Definition{p.create, p.held()} {
		if err := workloads.CheckDefinitions(r.session, definitions); err != nil {
			return err
		}
	}

	if r.dryRun {
		return nil
	}

	// A signature vouches for definitions that a cell has supplied.
	if (len(p.replaced) > 0 || r.isSigned) && !r.yes {
		if err := volumes.Confirm(r.app); err != nil {
			return err
		}
	}

	return r.execute(p)
}

// checkAvailable refuses to wait for a volume that no cell will serve.
func (r *restore) checkAvailable(replaced []string) error {
	for _, v := range r.status.Volumes {
		if v.State == api.VolumeUnavailable && slices.Contains(replaced, v.Name) {
			return exit.Errorf(exit.Failed, "volume %s is unavailable, so nothing was changed: bring its cells back, or delete its "+
				"workloads, run `colloid volume rm %[1]s` and restore it then", v.Name)
		}
	}
	return nil
}

func (r *restore) chooseBackup(name string) error {
	backups, err := r.list()
	if err != nil {
		return err
	}
	r.backup, err = chooseBackup(backups, r.from, name, time.Now())
	if err != nil {
		return r.explain(fmt.Errorf("%w: see `colloid backups ls`", err))
	}

	origin := "this cluster"
	if r.backup.Cluster != r.status.Cell.Cluster {
		origin = "cluster " + r.backup.Cluster
	}

	age := output.Duration(int64(max(0, time.Since(r.backup.Time).Seconds())))
	r.app.Talk("backup %s of %s, from %s (%s ago), read by %s:", r.backup.ID, origin, r.backup.Time.Format(time.RFC3339), age,
		client.CellName(r.status, r.Cell))
	if newest := backups[0]; r.from == "" && newest.ID != r.backup.ID {
		r.app.Talk("warning: there are newer backups, which are incomplete or lack it: see `colloid backups ls`")
	}

	return nil
}

func (r *restore) plan(name string, t target) (*plan, error) {
	now, err := r.readCluster()
	if err != nil {
		return nil, err
	}

	var saved []api.BackupDefinition
	err = r.withSignature(func() error { return r.call(api.BackupRead, r.backup.ID+"/"+api.BackupDefinitions, &saved) })
	if err != nil {
		return nil, r.explain(err)
	}

	if err := r.confirmDefinitions(name, saved); err != nil {
		return nil, err
	}

	p, err := makePlan(r.backup, saved, t, now)
	if err != nil {
		return nil, exit.Errorf(exit.Failed, "%s; nothing was changed", output.Printable(err.Error()))
	}

	return p, nil
}

func (r *restore) readCluster() (cluster, error) {
	now := cluster{workloads: map[string]string{}, interrupted: map[string]bool{}}
	all, err := r.session.Workloads()
	if err != nil {
		return now, err
	}

	for _, entries := range all {
		key := entries.Key
		for _, v := range client.LiveValues(entries) {
			if spec, err := workload.Decode(v.Value); err == nil && spec.IsBeingRestored() {
				now.interrupted[spec.GroupName(key)] = true
			} else {
				now.workloads[client.NameOf(key)] = key
			}
		}
	}

	now.volumes, err = client.Agree(r.session, "the volumes", func(host *client.Session) (map[string]bool, error) {
		status, err := host.Status(false)
		exists := map[string]bool{}
		for _, v := range status.Volumes {
			exists[v.Name] = true
		}
		return exists, err
	})
	return now, err
}

// confirmDefinitions has a second host read the backup from its own destination, because the operator signs its definitions.
// Passing the request on to another host's unit would need a permission that also lets the second host overwrite volumes.
func (r *restore) confirmDefinitions(name string, saved []api.BackupDefinition) error {
	if !r.isSigned || !r.session.HasWitness() {
		return nil
	}

	var dissenters []string
	for host := range r.session.Witnesses() {
		status, err := host.Status(false)
		own := slices.IndexFunc(status.Backups, func(h api.BackupHost) bool { return h.Cell == host.Cell() })
		if err != nil || own < 0 {
			continue
		}

		u := &unit{ctx: r.ctx, session: host, status: status, BackupHost: status.Backups[own]}
		if r.isAlsoReadBy(u, name, saved) {
			return nil
		}
		dissenters = append(dissenters, host.Path)
	}

	if len(dissenters) > 0 {
		return exit.Errorf(exit.Failed, "%s cannot confirm backup %s as %s has read it, so nothing was changed: if the hosts have "+
			"different destinations, use --ssh to choose the one that you trust", strings.Join(dissenters, " and "), r.backup.ID, r.session.Path)
	}

	r.app.Talk("warning: no other host has a backup destination, so only %s vouches for these definitions", r.session.Path)
	return nil
}

// isAlsoReadBy reports whether a unit leads to the same backup and definitions.
func (r *restore) isAlsoReadBy(u *unit, name string, saved []api.BackupDefinition) bool {
	backups, err := u.list()
	if err != nil {
		return false
	}

	backup, err := chooseBackup(backups, r.from, name, time.Now())
	if err != nil || !reflect.DeepEqual(backup, r.backup) {
		return false
	}

	var theirs []api.BackupDefinition
	err = u.call(api.BackupRead, backup.ID+"/"+api.BackupDefinitions, &theirs)
	return err == nil && reflect.DeepEqual(theirs, saved)
}

// withSignature signs a permission to restore, if the cluster requires one, and repeats read until the unit's cell has it.
func (r *restore) withSignature(read func() error) (err error) {
	r.isSigned, err = volumes.SignRestore(r.session, r.status)
	if err != nil {
		return err
	}
	if r.isSigned && !r.isNamed && r.Cell != r.status.Cell.ID {
		return errors.New("any member can claim to have backups, so name a host that has the destination with --cell")
	}

	for began := time.Now(); ; time.Sleep(pollInterval) {
		err := read()
		refusal, isRefused := errors.AsType[*api.ReplyError](err)
		awaitsSignature := r.isSigned && isRefused && refusal.Errno == api.ErrorPermission
		if !awaitsSignature || time.Since(began) > signatureTimeout {
			return err
		}
	}
}

func (r *restore) execute(p *plan) error {
	if err := r.loadImages(p); err != nil {
		return err
	}
	if err := workloads.ApplyDefinitions(r.session, p.held()); err != nil {
		return err
	}

	var incomplete error
	for _, v := range p.volumes {
		target := volumes.Target{Name: v.Name, Directories: p.directoriesOf(v.Name), Timeout: r.timeout,
			KeepsUndo: slices.Contains(p.replaced, v.Name)}
		err := target.Restore(r.ctx, r.session, volumes.Source{Volume: v.Name, Backup: r.backup.ID, Cell: r.Cell})
		if volumes.IsDropped(err) {
			r.app.Talk("colloid: %v", err)
			incomplete = exit.Silent(exit.Failed)
		} else if err != nil {
			r.app.Talk("colloid: the restore is not finished; run it again with --from %s", r.backup.ID)
			return err
		}
	}

	if err := r.withdraw(p.held()); err != nil {
		return err
	}
	if err := workloads.ReleaseDefinitions(r.ctx, r.session, p.create, "restore from backup "+r.backup.ID); err != nil {
		return err
	}
	if !r.wait {
		return incomplete
	}

	// The workloads that were kept count too, or repeating a restore that has failed would succeed.
	keys := slices.Clone(p.kept)
	for _, d := range p.create {
		keys = append(keys, d.Key)
	}
	return cmp.Or(workloads.AwaitServing(r.ctx, r.session, keys, r.timeout), incomplete)
}

// loadImages loads the pushed images of which no live cell has a copy.
func (r *restore) loadImages(p *plan) error {
	for _, file := range slices.Sorted(maps.Keys(p.images)) {
		spec := p.images[file]
		isKept := func(i api.PushedImage) bool {
			return i.Digest == fmt.Sprintf("sha256:%x", spec.ImageDigest) && len(i.Cells) > 0
		}
		if slices.ContainsFunc(r.status.Images, isKept) {
			continue
		}

		r.app.Talk("restoring image %s", spec.Image)
		err := r.withSignature(func() error {
			saved, err := r.open(api.BackupRead, r.backup.ID+"/"+file)
			if err != nil {
				return err
			}
			defer saved.Close()

			return workloads.LoadImage(r.ctx, r.app, spec, saved)
		})
		if err != nil {
			return r.explain(err)
		}
	}

	return nil
}

// withdraw removes the waiting instances of held workloads. A workload that has an instance does not wait for its
// dependencies. If some remain, those workloads merely start too early, as after a reboot.
func (r *restore) withdraw(held []workloads.Definition) error {
	for _, d := range held {
		d.Spec.Replicas = 0
	}

	if err := workloads.ApplyDefinitions(r.session, held); err != nil {
		return err
	}

	for began := time.Now(); time.Since(began) < withdrawTimeout; time.Sleep(pollInterval) {
		status, err := r.session.Status(false)
		hasInstances := func(d workloads.Definition) bool {
			w := client.FindWorkload(status, d.Key)
			return w != nil && len(w.Instances) > 0
		}
		if err != nil || !slices.ContainsFunc(held, hasInstances) {
			return err
		}
	}

	return nil
}
