package restore

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/accept"
	"colloid.net/cli/backups"
	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/edits"
	"colloid.net/cli/exit"
	"colloid.net/cli/images"
	"colloid.net/cli/output"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/timetext"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// restoreRun is one run of "colloid restore".
type restoreRun struct {
	*batch
	app *client.App

	project string // "" for all
	choice
	dataFlags
	yes, dryRun, force bool
	// keepsExisting leaves the projects that exist as they are.
	keepsExisting bool

	unit        *backups.Unit
	listed      []api.Backup
	sources     sources
	definitions map[string][]api.BackupDefinition // by the ID of their backup
	isSigned    bool                              // the cluster requires signed changes
}

// Command returns `colloid restore`.
func Command(a *client.App) *cobra.Command {
	r := &restoreRun{app: a}
	var options Options
	var all, finish, abort bool
	command := &cobra.Command{
		Use:   "restore PROJECT|--all",
		Short: "Return a project to an earlier time, or bring it back from a backup",
		Long: `Returns a project's data and services to an earlier state. The command shows the state that it found and what would
change, and asks for confirmation. PROJECT can also be a workload that belongs to no project. To restore a single
volume, see "colloid volumes restore".

By default, the command restores the project's newest intact backup. --from selects another backup. --at selects the
newest state up to a time, from the snapshots on the hosts or from a backup. If the newest backup lacks damaged sectors,
or a volume had gone back in time before that backup, the command names the alternatives, and changes nothing.

All services and jobs of the project stop until all data is in place. The current data is saved in snapshots first,
so you can undo the restore. If the hosts lack the free space for that, --no-undo discards the current data.

The project also returns to the release that wrote the restored data. If the cluster no longer has that release,
existing workloads keep their current definitions, and missing workloads are created from the backup. A job, such as
a migration, runs again only if the restore creates it.

If secrets have changed since that release, the command asks whether to bring back their old values. A script must
then pass --restore-secrets or --keep-secrets.

--all restores every project in the backup. If a project is incomplete there, it comes from an older backup. If a
project cannot be restored, the command restores the others, names that project, and fails.

No backup has a firewall's rules. The command therefore refuses another cluster's backup while that would publish a
port other than 80 and 443 on all addresses.

If a restore, a rollback with data or a copy is interrupted, the project stays stopped and an alarm is raised. Use
--finish to complete the operation, or --abort to return to the data and services from before it.

The hosts download a backup themselves, and go on if your machine disconnects. An interrupted download resumes. Each
project starts as soon as its own data is back, the smallest first. Only this command starts the projects, so run it
again with --finish if it has ended early. If the host that reads the backup is lost, add --cell to name another.`,
		Example: "  colloid restore shop --at 2h\n  colloid restore shop --from 3f9a1c0b72de\n  colloid restore --all\n" +
			"  colloid restore shop --finish",
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: a.CompleteKeys,
		RunE: func(command *cobra.Command, arguments []string) error {
			if all == (len(arguments) == 1) {
				return exit.Errorf(exit.Usage, "name a project, or use --all")
			}
			if err := r.parse(); err != nil {
				return err
			}

			r.project = strings.Join(arguments, "")
			return a.With(func(s *client.Session) error {
				r.batch = newBatch(command.Context(), s, options)
				if finish || abort {
					return r.endInterrupted(abort)
				}
				return r.run()
			})
		},
	}

	r.Register(command)
	r.dataFlags.addTo(command)
	a.RegisterAccept(command, accept.OpenPorts)
	flags := command.Flags()
	flags.BoolVar(&all, "all", false, "restore all projects, from a backup")
	flags.BoolVar(&finish, "finish", false, "complete an interrupted restore")
	flags.BoolVar(&abort, "abort", false, "undo an interrupted restore")
	flags.BoolVarP(&r.yes, "yes", "y", false, "do not ask for confirmation")
	flags.BoolVar(&r.dryRun, "dry-run", false, "print the changes without making them")
	flags.BoolVar(&r.force, "force", false, "leave a volume as it is if the backup or the snapshots lack it")
	flags.Var(timetext.Flag(&options.Timeout, client.DefaultTimeout), "timeout", client.TimeoutUsage)
	flags.BoolVar(&r.acceptsDamage, "accept-damage", false, "restore synchronous volumes without the blocks that their backup has lost")
	flags.BoolVar(&options.Wait, "wait", true, "wait until the workloads serve, as \"colloid up --wait\" does")
	command.MarkFlagsMutuallyExclusive("at", "from", "finish", "abort")
	command.MarkFlagsMutuallyExclusive("at", "accept-damage", "finish", "abort")
	for _, flag := range []string{"restore-secrets", "keep-secrets", "no-undo"} {
		command.MarkFlagsMutuallyExclusive(flag, "finish", "abort") // the stored plan has decided
	}
	return command
}

// Lost restores the projects of a backup that a new cluster lacks. It can be repeated, and never replaces the data of
// a project that has run. Unless yes is set, it asks before it takes a project from an older backup.
func Lost(ctx context.Context, s *client.Session, backup, cell string, yes bool) error {
	r := &restoreRun{
		batch: newBatch(ctx, s, Options{Wait: true, Timeout: 10 * time.Minute}), app: s.App,
		from: backup, cell: cell, isRebuild: true, yes: yes, keepsExisting: true,
	}
	if err := r.chooseBackups(); err != nil {
		return err
	}

	interrupted, err := r.findInterrupted("")
	if err != nil {
		return err
	}

	hasOtherSource := func(p *restorePlan) bool { return p.Summary != summaryOf(r.sources.of(p.Project).ID) }
	for _, i := range interrupted {
		outcome := workload.RestoreDone
		if slices.ContainsFunc(i.plans, hasOtherSource) {
			outcome = workload.RestoreUndone
		}
		i.readThrough(r.unit.Cell)
		r.resume(i, outcome)
	}

	clear(r.released) // they are awaited like the other projects that exist
	return r.run()
}

func summaryOf(backup string) string { return api.BackupRestorePrefix + backup }

// endInterrupted finishes or aborts the restores that have been interrupted.
func (r *restoreRun) endInterrupted(abort bool) error {
	interrupted, err := r.findInterrupted(r.project)
	if err != nil {
		return err
	}
	if len(interrupted) == 0 && len(r.results) == 0 {
		return exit.Errorf(exit.Failed, "there is no unfinished restore of %s\n"+
			"  `colloid releases` lists the restores that have finished.\n"+
			"  If a host failed just as a restore began, the project can stop when that host returns. In that case, use --abort.",
			cmp.Or(r.project, "any project"))
	}

	outcome := workload.RestoreDone
	if abort {
		outcome = workload.RestoreUndone
	}

	if r.cell != "" {
		unit, err := backups.FindUnit(r.ctx, r.session, r.cell)
		if err != nil {
			return err
		}
		for _, i := range interrupted {
			i.readThrough(unit.Cell)
		}
	}

	for _, i := range interrupted {
		i.Describe(r.app, abort)
		if !r.dryRun {
			r.resume(i, outcome)
		}
	}

	return r.finish()
}

// work is what a run has planned for all its projects.
type work struct {
	restores          []*Restore
	selections        []*selection // one for each of restores
	unchanged         []string     // projects
	needsConfirmation bool
}

func (r *restoreRun) run() error {
	now, err := r.readCluster()
	if err != nil {
		return err
	}
	if spec := now.workloads[now.keyOf(r.project)]; spec != nil && spec.Project != "" && !now.hasProject(r.project) {
		return exit.Errorf(exit.Usage, "%s belongs to a project, which is restored as a whole\n"+
			"  Run `%s`. To restore a single volume, use `colloid volumes restore`.",
			r.project, cmdline.Format("colloid restore %s", spec.Project))
	}

	var w work
	if r.project == "" {
		err = r.planAll(&w, now)
	} else {
		err = r.planOne(&w, now)
	}
	if err == nil && r.unit != nil {
		err = r.app.Refuse(exit.Usage, openPortRefusals(w.selections, r.unit.Status.Cell.Cluster))
	}
	if err != nil || r.dryRun {
		return cmp.Or(err, r.results.err())
	}

	if w.needsConfirmation && !r.yes {
		if err := r.app.Confirm(); err != nil {
			return err
		}
	}

	for _, p := range w.selections {
		r.results.try(p.Project, func() error {
			return r.session.Persist(r.ctx, r.options.Timeout, func() error { return r.loadImages(p) })
		})
	}
	for _, restore := range w.restores {
		if err := edits.Remind(r.ctx, r.session, restore.change.Steps); err != nil {
			r.app.Talk("warning: note the mounted files of %s: %v\n"+
				"  If this host has those files, run `colloid up -d` as root in the project's directory.", restore.plan.Project, err)
		}
	}
	r.begin(w.restores...)

	// Otherwise, repeating a restore whose workloads have failed would succeed.
	for _, project := range w.unchanged {
		if r.options.Wait {
			r.results.try(project, func() error { return deploy.AwaitServing(r.ctx, r.session, now.keysOf(project), r.options.Timeout) })
		}
	}

	return r.finish()
}

// planAll plans every project that it can. It fails only if the backup that lists them cannot be read.
func (r *restoreRun) planAll(w *work, now cluster) error {
	if err := r.chooseBackups(); err != nil {
		return err
	}

	saved, err := r.definitionsOf(r.sources.newest)
	if err != nil {
		return explainDamage(err, "")
	}
	specs, err := savedSpecs(saved)
	if err != nil {
		return r.unit.Explain(err)
	}

	for _, project := range r.sources.projects(now) {
		r.results.try(project, func() error { return r.planFromBackup(w, project, now) })
		if err := r.results[project]; err != nil {
			r.app.Talk("  SKIP project %s: %s", project, exit.CauseOf(err))
		}
	}

	var skipped []string
	for _, v := range r.sources.newest.Volumes {
		isUsed := firstUser(specs, v.Name) != "" || firstUser(now.workloads, v.Name) != ""
		if !isUsed && workload.ValidVolumeGroup(v.Name) {
			skipped = append(skipped, v.Name)
		}
	}
	if len(skipped) > 0 {
		r.app.Talk("  SKIP volume %s, which no workload uses", strings.Join(skipped, ", "))
		r.app.Talk("    To restore such a volume, apply its workload with --await-import, and then run `colloid volumes restore`.")
	}

	return nil
}

// planOne finds the state to which the named project returns, and says which that is.
func (r *restoreRun) planOne(w *work, now cluster) error {
	if r.at.IsZero() {
		if err := r.chooseBackups(); err != nil {
			return err
		}
		return explainDamage(r.planFromBackup(w, r.project, now), r.project)
	}

	names, err := ProjectVolumes(r.session, r.project)
	if err != nil {
		return err
	}

	found, err := r.findState(r.ctx, r.session, r.project, names)
	if err != nil {
		return err
	}
	if found.Backup != nil {
		r.unit, r.listed, r.sources.newest = found.unit, found.listed, *found.Backup
		r.app.Talk("found %s:", r.unit.Describe(*found.Backup))
		return explainDamage(r.planFromBackup(w, r.project, now), r.project)
	}

	r.app.Talk("found snapshots on the hosts from %s:", backups.DescribeTime(found.Time))
	q := Restoration{Project: r.project, Summary: "restore to " + found.Time.UTC().Format(time.RFC3339), State: found.State}
	return r.planSelection(w, &selection{Restoration: q}, now)
}

func (r *restoreRun) planFromBackup(w *work, project string, now cluster) error {
	if r.keepsExisting && now.hasProject(project) {
		r.app.Talk("  keep %s, which already exists", project)
		w.unchanged = append(w.unchanged, project)
		return nil
	}

	b := r.sources.of(project)
	if b.ID == "" {
		return exit.Errorf(exit.Failed, "%s is not restored, because no backup has a complete copy of it\n"+
			"  Apply the project's files again, or look for single volumes with `%s`.", project,
			cmdline.Format("colloid backups ls %s", project))
	}

	saved, err := r.definitionsOf(b)
	if err != nil {
		return err
	}

	p, err := selectProject(b, r.unit.Cell, saved, project, now)
	if err != nil {
		return exit.Errorf(exit.Failed, "%w; nothing was changed", err)
	}

	for name, v := range p.State.Volumes {
		v.Source.AcceptDamage = r.acceptsDamage
		p.State.Volumes[name] = v
	}

	// A volume that several projects share is replaced once, and not at all under a project that is kept.
	for _, earlier := range w.restores {
		for _, v := range earlier.plan.Volumes {
			delete(p.State.Volumes, v.Name)
		}
	}
	if r.keepsExisting {
		maps.DeleteFunc(p.State.Volumes, func(name string, _ VolumeState) bool { return firstUser(now.workloads, name) != "" })
	}

	restoreFrom := func(id string) string { return cmdline.Format("colloid restore %s --from %s", project, id) }
	if err := r.checkDoubts(r.listed, b, slices.Sorted(maps.Keys(p.State.Volumes)), restoreFrom); err != nil {
		return err
	}

	if b.ID != r.sources.newest.ID {
		w.needsConfirmation = true
		p.warnings = append(p.warnings, fmt.Sprintf("warning: project %s comes from the OLDER backup %s, from %s, "+
			"because the project is incomplete in all later backups", project, b.ID, backups.DescribeTime(b.Time)))
	}
	return r.planSelection(w, p, now)
}

// planSelection adds a project to the work, and prints its changes.
func (r *restoreRun) planSelection(w *work, p *selection, now cluster) error {
	p.dataFlags = r.dataFlags
	p.AllowsGaps = r.force
	if err := p.checkMissing(); err != nil {
		return err
	}

	planned, err := planWithSecrets(r.session, p.Restoration, r.yes, r.dryRun)
	if err == nil {
		err = planned.noteDiscarded(r.ctx, r.session)
	}
	if err != nil {
		return err
	}
	if planned.IsEmpty() {
		r.app.Talk("  keep %s, which has nothing to restore", p.Project)
		for _, line := range p.warnings {
			r.app.Talk("  %s", output.Printable(line))
		}
		w.unchanged = append(w.unchanged, p.Project)
		return nil
	}

	for _, line := range append(planned.Describe(), p.warnings...) {
		r.app.Talk("  %s", output.Printable(line))
	}

	planned.plan.StartsLast = slices.ContainsFunc(p.State.Definitions, func(d api.BackupDefinition) bool { return d.Unsatisfied })
	_, planned.plan.IsOlder = r.sources.older[p.Project]
	w.restores = append(w.restores, planned)
	w.selections = append(w.selections, p)

	// A signature vouches for definitions that a cell has supplied. A rebuild has asked about that already.
	isRisky := r.isSigned || planned.ReplacesData() || now.hasProject(p.Project)
	w.needsConfirmation = w.needsConfirmation || (isRisky && !r.keepsExisting) || planned.mixesTimes
	return nil
}

// chooseBackups sets the unit and the sources, unless an earlier call has.
func (r *restoreRun) chooseBackups() (err error) {
	if r.unit != nil {
		return nil
	}

	r.unit, err = backups.FindUnit(r.ctx, r.session, r.cell)
	if err != nil {
		if r.project != "" && r.from == "" {
			return exit.WithLine(err, "  To restore from the snapshots on the hosts, use --at.")
		}
		return err
	}

	listed, err := r.unit.List()
	if err != nil {
		return err
	}

	r.listed = listed
	r.sources, err = r.chooseSources(listed, r.project, r.unit.Status.Cell.Cluster)
	if err != nil {
		return r.unit.Explain(fmt.Errorf("%w\n  List the backups with `colloid backups ls`.", err))
	}

	r.app.Talk("%s:", r.unit.Describe(r.sources.newest))
	if r.from == "" && r.at.IsZero() && listed[0].ID != r.sources.newest.ID {
		r.app.Talk("warning: skipping newer backups that are incomplete or do not contain the project")
	}
	return nil
}

// definitionsOf returns the workloads of a backup, once a second host has confirmed them.
func (r *restoreRun) definitionsOf(b api.Backup) (saved []api.BackupDefinition, err error) {
	if saved, isRead := r.definitions[b.ID]; isRead {
		return saved, nil
	}

	text, err := r.readDefinitions(b)
	if isUnreadable(err) {
		return nil, r.offerEarlier(b, err)
	}
	if err == nil {
		err = exit.Wrap("decode the workloads of backup "+b.ID, json.Unmarshal(text, &saved))
	}
	if err != nil {
		return nil, r.unit.Explain(err)
	}

	if err := r.confirmDefinitions(b, text); err != nil {
		return nil, err
	}

	if r.definitions == nil {
		r.definitions = map[string][]api.BackupDefinition{}
	}
	r.definitions[b.ID] = saved
	return saved, nil
}

func (r *restoreRun) readDefinitions(b api.Backup) (text json.RawMessage, err error) {
	err = r.withSignature(func() error { return r.unit.Call(api.BackupRead, b.ID+"/"+api.BackupDefinitions, &text) })
	return text, err
}

// isUnreadable reports whether a unit has failed to read its repository.
func isUnreadable(err error) bool {
	refusal, isRefused := errors.AsType[*api.ReplyError](err)
	return isRefused && refusal.Errno == api.ErrorIO
}

// offerEarlier returns the error for a backup whose definitions cannot be read. It names the newest one whose can.
func (r *restoreRun) offerEarlier(damaged api.Backup, cause error) error {
	listed, err := r.unit.List()
	if err != nil {
		return err
	}

	damage := &volumes.DamagedError{Volume: "the workloads", Backup: damaged.ID, Cause: r.unit.Explain(cause)}
	for _, b := range listed {
		if !precedes(b, damaged) || lacksPartOf(b, r.project) {
			continue
		}

		_, err := r.readDefinitions(b)
		if err == nil {
			damage.Newest = b
			break
		}
		if !isUnreadable(err) {
			return r.unit.Explain(cmp.Or(r.ctx.Err(), cause))
		}
	}

	return exit.Errorf(exit.Failed, "%w", damage)
}

func (r *restoreRun) readCluster() (cluster, error) {
	registers, err := r.session.ReadAll()
	if err != nil {
		return cluster{}, err
	}

	now := cluster{workloads: registers.Specs()}
	now.volumes, err = client.Agree(r.session, "the volumes", func(host *client.Session) (map[string]bool, error) {
		status, err := host.Status()
		if err != nil {
			return nil, err
		}

		exists := map[string]bool{}
		for _, v := range status.Volumes {
			exists[v.Name] = true
		}
		return exists, nil
	})
	return now, err
}

// confirmDefinitions has a second host look the backup up in its own destination, because the operator signs its definitions.
// That host gives only their digest: to read them it would need a permission that also lets it overwrite volumes.
func (r *restoreRun) confirmDefinitions(b api.Backup, text []byte) error {
	if !r.isSigned || !r.session.HasPeer() {
		return nil
	}

	var dissenters []string
	for host := range r.session.Peers() {
		status, err := host.Status()
		if err != nil {
			r.app.TalkOnce("warning: cannot ask %s to confirm the backup: %v", host.Path, err)
			continue
		}

		own := slices.IndexFunc(status.Backups, func(h api.BackupHost) bool { return h.Cell == host.Cell() })
		if own < 0 {
			continue
		}

		u := backups.NewUnit(r.ctx, host, status, status.Backups[own])
		err = r.compareWith(u, b, text)
		if err == nil {
			return nil
		}
		dissenters = append(dissenters, fmt.Sprintf("%s (%s)", host.Path, output.Printable(err.Error())))
	}

	if len(dissenters) > 0 {
		return exit.Errorf(exit.Failed, "%s cannot confirm backup %s as %s has read it, so nothing was changed\n"+
			"  If the hosts have different destinations, use --ssh to choose the host that you trust.",
			strings.Join(dissenters, " and "), b.ID, r.session.Path)
	}

	r.app.Talk("warning: no other host has a backup destination, so the workload definitions that %s has read cannot be cross-checked", r.session.Path)
	return nil
}

// compareWith returns an error unless a unit leads to the same backups, and to the same definitions in one of them.
func (r *restoreRun) compareWith(u *backups.Unit, backup api.Backup, definitions []byte) error {
	listed, err := u.List()
	if err != nil {
		return err
	}

	// A backup may have finished since the first host listed them.
	const listingTime = time.Minute
	listed = slices.DeleteFunc(listed, func(b api.Backup) bool {
		return b.Time.After(r.sources.newest.Time) && time.Since(b.Finished).Abs() < listingTime
	})

	theirs, err := r.chooseSources(listed, r.project, u.Status.Cell.Cluster)
	if err != nil {
		return err
	}
	if !reflect.DeepEqual(theirs, r.sources) {
		return fmt.Errorf("it finds backup %.40s, which differs or follows other backups", theirs.newest.ID)
	}

	var digest string
	if err := u.Call(api.BackupDigest, backup.ID, &digest); err != nil {
		return err
	}
	if digest != fmt.Sprintf("%x", sha256.Sum256(definitions)) {
		return errors.New("it has other definitions")
	}
	return nil
}

// withSignature signs a permission to read backups, if the cluster requires one, and repeats read until the unit's cell has it.
func (r *restoreRun) withSignature(read func() error) (err error) {
	if err := r.unit.CheckTrusted(); err != nil {
		return err
	}

	r.isSigned, err = volumes.SignBackupRead(r.session, r.unit.Status)
	if err != nil {
		return err
	}

	if !r.isSigned {
		return read()
	}
	return r.session.AwaitPermission(r.ctx, read)
}

// loadImages loads the pushed images of which no live cell has a copy.
func (r *restoreRun) loadImages(p *selection) error {
	for _, file := range slices.Sorted(maps.Keys(p.images)) {
		spec := p.images[file]
		isKept := func(i api.PushedImage) bool {
			return i.Digest == fmt.Sprintf("sha256:%x", spec.ImageDigest) && len(i.Cells) > 0
		}
		if slices.ContainsFunc(r.unit.Status.Images, isKept) {
			continue
		}

		r.app.Talk("restoring image %s", spec.Image)
		err := r.withSignature(func() error {
			saved, err := r.unit.Open(api.BackupRead, p.State.Backup.ID+"/"+file)
			if err != nil {
				return err
			}
			defer saved.Close()

			return exit.Wrap("load image "+spec.Image, images.Load(r.ctx, r.app, spec, saved))
		})
		if err != nil {
			again := cmdline.Format("colloid restore %s --from %s", p.Project, p.State.Backup.ID)
			return exit.WithLine(r.unit.Explain(err), "nothing was changed\n  Once the problem is fixed, run `"+again+"`.")
		}
	}

	return nil
}
