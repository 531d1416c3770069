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

	"colloid.net/cli/backups"
	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/images"
	"colloid.net/cli/output"
	"colloid.net/cli/volumes"
	"colloid.net/cli/workloads"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// signatureTimeout is how long an operator's signature may take to reach the unit's cell.
const signatureTimeout = 30 * time.Second

// restoreRun is one run of "colloid restore".
type restoreRun struct {
	ctx     context.Context
	session *client.Session
	app     *client.App
	options Options

	project string // "" for all
	choice
	yes, dryRun, force bool
	// keepsExisting leaves the projects that exist as they are.
	keepsExisting bool

	unit     *backups.Unit
	backup   api.Backup
	isSigned bool // the cluster requires signed changes
}

// Command returns `colloid restore`.
func Command(a *client.App) *cobra.Command {
	r := &restoreRun{app: a}
	var all, finish, abort bool
	command := &cobra.Command{
		Use:   "restore PROJECT|--all",
		Short: "Return a project to an earlier time, or bring it back from a backup",
		Long: `With --at, restores the newest state up to that time, from the hosts' snapshots or else from a backup. Otherwise it
restores the newest complete backup, or the one that --from names. It shows the time that it has found and what would
change, and asks for confirmation. A workload outside a project is a project of one. For a single volume, see
"colloid volume restore".

All services and jobs of the project stop, and none starts before all data is in place. The data that is replaced is
kept in snapshots. The project returns to the release that wrote the data, if that is still retained. Otherwise its
workloads keep their present definitions, and those that are missing are created from the backup. Jobs such as
migrations run again only if they are created.

If a restore, a rollback with data or a copy is interrupted, its project stays stopped and raises an alarm. Any operator
can then complete it with --finish, or go back to the data and the code from before with --abort.

The data of a backup passes through this machine, so run the command on a host if the volumes are large.`,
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

			r.ctx, r.project = command.Context(), strings.Join(arguments, "")
			return a.With(func(s *client.Session) error {
				r.session = s
				if finish || abort {
					return r.resume(abort)
				}
				return r.run()
			})
		},
	}

	r.register(command)
	flags := command.Flags()
	flags.BoolVar(&all, "all", false, "restore all projects, from a backup")
	flags.BoolVar(&finish, "finish", false, "complete an interrupted restore")
	flags.BoolVar(&abort, "abort", false, "undo an interrupted restore")
	flags.BoolVarP(&r.yes, "yes", "y", false, "do not ask for confirmation")
	flags.BoolVar(&r.dryRun, "dry-run", false, "print the changes without making them")
	flags.BoolVar(&r.force, "force", false, "leave a volume as it is if it has no snapshot from that time")
	flags.DurationVar(&r.options.Timeout, "timeout", 10*time.Minute, "maximum time to wait for each volume, and for the workloads")
	flags.BoolVar(&r.options.Wait, "wait", true, "wait until the workloads serve, as \"colloid apply --wait\" does")
	command.MarkFlagsMutuallyExclusive("at", "from", "finish", "abort")
	return command
}

// Lost restores the projects of a backup that a new cluster lacks. It can be repeated, and never replaces the data of
// a project that has run.
func Lost(ctx context.Context, s *client.Session, backup, cell string) error {
	r := &restoreRun{
		ctx: ctx, session: s, app: s.App, options: Options{Wait: true, Timeout: 10 * time.Minute},
		choice: choice{from: backup, cell: cell}, yes: true, keepsExisting: true,
	}

	interrupted, err := FindInterrupted(s, "")
	if err != nil {
		return err
	}

	for _, i := range interrupted {
		end := i.Abort
		if i.Summary() == summaryOf(backup) {
			end = i.Finish
		}
		if err := end(ctx, s, Options{Timeout: r.options.Timeout}); err != nil {
			return err
		}
	}

	return r.run()
}

func summaryOf(backup string) string { return "restore from backup " + backup }

// resume ends the restores that have been interrupted.
func (r *restoreRun) resume(abort bool) error {
	interrupted, err := FindInterrupted(r.session, r.project)
	if err != nil {
		return err
	}
	if len(interrupted) == 0 {
		return exit.Errorf(exit.Failed, "no restore holds %s: it has either ended or not begun; see `colloid releases`",
			cmp.Or(r.project, "any project"))
	}

	for _, i := range interrupted {
		end := i.Finish
		if abort {
			end = i.Abort
		}

		i.Describe(r.app, abort)
		if r.dryRun {
			continue
		}
		if err := end(r.ctx, r.session, r.options); err != nil {
			return explainDamage(err, r.project)
		}
	}

	return nil
}

func (r *restoreRun) run() error {
	now, err := r.readCluster()
	if err != nil {
		return err
	}
	if spec := now.workloads[now.keyOf(r.project)]; spec != nil && spec.Project != "" && !now.hasProject(r.project) {
		return exit.Errorf(exit.Usage, "%s belongs to a project, which is restored as a whole: use `%s`, "+
			"or `colloid volume restore` for one volume", r.project, cmdline.Format("colloid restore %s", spec.Project))
	}

	p, err := r.plan(now)
	if err != nil {
		return err
	}

	var restores []*Restore
	var unchanged []string          // keys
	needsConfirmation := r.isSigned // a signature vouches for definitions that a cell has supplied
	for _, q := range p.restorations {
		if r.keepsExisting && now.hasProject(q.Project) {
			r.app.Talk("  keep %s, which exists", q.Project)
			unchanged = append(unchanged, now.keysOf(q.Project)...)
			continue
		}

		planned, err := PlanRestore(r.session, q)
		if err != nil {
			return err
		}
		if planned.IsEmpty() {
			r.app.Talk("  keep %s, which has nothing to restore", q.Project)
			unchanged = append(unchanged, now.keysOf(q.Project)...)
			continue
		}

		for _, line := range planned.Describe() {
			r.app.Talk("  %s", output.Printable(line))
		}
		restores = append(restores, planned)
		needsConfirmation = needsConfirmation || planned.ReplacesData() || now.hasProject(q.Project)
	}

	for _, line := range p.warnings {
		r.app.Talk("  %s", line)
	}
	if r.dryRun {
		return nil
	}
	if needsConfirmation && !r.yes {
		if err := volumes.Confirm(r.app); err != nil {
			return err
		}
	}

	return r.execute(p, restores, unchanged)
}

func (r *restoreRun) execute(p *selection, restores []*Restore, unchanged []string) error {
	if err := r.loadImages(p); err != nil {
		return err
	}
	if len(restores) > 0 {
		if err := RunRestores(r.ctx, r.session, restores, r.options); err != nil {
			return explainDamage(err, r.project)
		}
	}
	if !r.options.Wait || len(unchanged) == 0 {
		return nil
	}

	// Otherwise, repeating a restore whose workloads have failed would succeed.
	return workloads.AwaitServing(r.ctx, r.session, unchanged, r.options.Timeout)
}

// explainDamage adds the command that restores the newest intact backup to an error that names one.
func explainDamage(err error, project string) error {
	damage, isDamaged := errors.AsType[*volumes.DamagedError](err)
	if !isDamaged || damage.Newest.ID == "" {
		return err
	}
	return exit.WithLine(err, fmt.Sprintf("to restore that state instead, abort this restore if it has begun, and run `%s`",
		cmdline.Format("colloid restore %s --from %s", cmp.Or(project, "--all"), damage.Newest.ID)))
}

// plan finds the state to restore, and says which that is.
func (r *restoreRun) plan(now cluster) (*selection, error) {
	if r.project == "" || r.at.IsZero() {
		if err := r.chooseBackup(); err != nil {
			return nil, err
		}
		return r.planBackup(now)
	}

	names, err := ProjectVolumes(r.session, r.project)
	if err != nil {
		return nil, err
	}

	found, err := r.findState(r.ctx, r.session, r.project, names)
	if err != nil {
		return nil, err
	}
	if found.Backup != nil {
		r.unit, r.backup = found.unit, *found.Backup
		r.app.Talk("found %s:", r.unit.Describe(r.backup))
		return r.planBackup(now)
	}

	r.app.Talk("found the hosts' snapshots of %s:", backups.DescribeTime(found.Time))
	q := Restoration{Project: r.project, Summary: "restore to " + found.Time.UTC().Format(time.RFC3339), State: found.State}
	q.AllowsGaps = r.force
	return &selection{restorations: []Restoration{q}}, nil
}

func (r *restoreRun) chooseBackup() (err error) {
	r.unit, err = backups.FindUnit(r.ctx, r.session, r.cell)
	if err != nil {
		if r.project != "" && r.from == "" {
			return exit.WithLine(err, "to restore from the hosts' snapshots, use --at")
		}
		return err
	}

	listed, err := r.unit.List()
	if err != nil {
		return err
	}

	r.backup, err = r.choose(listed, r.project, r.unit.Status.Cell.Cluster)
	if err != nil {
		return r.unit.Explain(fmt.Errorf("%w: see `colloid backups ls`", err))
	}

	r.app.Talk("%s:", r.unit.Describe(r.backup))
	if r.from == "" && r.at.IsZero() && listed[0].ID != r.backup.ID {
		r.app.Talk("warning: there are newer backups, which are incomplete or lack it: see `colloid backups ls`")
	}
	return nil
}

func (r *restoreRun) planBackup(now cluster) (*selection, error) {
	text, err := r.readDefinitions(r.backup)
	if isUnreadable(err) {
		return nil, explainDamage(r.offerEarlier(err), r.project)
	}

	var saved []api.BackupDefinition
	if err == nil {
		err = json.Unmarshal(text, &saved)
	}
	if err != nil {
		return nil, r.unit.Explain(err)
	}

	if err := r.confirmDefinitions(text); err != nil {
		return nil, err
	}

	p, err := makePlan(r.backup, r.unit.Cell, saved, r.project, now)
	if err != nil {
		return nil, exit.Errorf(exit.Failed, "%s; nothing was changed", output.Printable(err.Error()))
	}

	return p, nil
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
func (r *restoreRun) offerEarlier(cause error) error {
	listed, err := r.unit.List()
	if err != nil {
		return err
	}

	damage := &volumes.DamagedError{Volume: "the workloads", Backup: r.backup.ID, Cause: r.unit.Explain(cause)}
	for _, b := range listed {
		isEarlier := b.Cluster == r.backup.Cluster && b.Time.Before(r.backup.Time)
		if !isEarlier || len(b.Missing) > 0 {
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
	now := cluster{workloads: map[string]*workload.Spec{}}
	all, err := r.session.Workloads()
	if err != nil {
		return now, err
	}

	for _, entries := range all {
		for _, v := range client.LiveValues(entries) {
			if spec, err := workload.Decode(v.Value); err == nil {
				now.workloads[entries.Key] = spec
			}
		}
	}

	now.volumes, err = client.Agree(r.session, "the volumes", func(host *client.Session) (map[string]bool, error) {
		status, err := host.Status(false)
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
func (r *restoreRun) confirmDefinitions(text []byte) error {
	if !r.isSigned || !r.session.HasWitness() {
		return nil
	}

	var dissenters []string
	for host := range r.session.Witnesses() {
		status, err := host.Status(false)
		if err != nil {
			continue
		}

		own := slices.IndexFunc(status.Backups, func(h api.BackupHost) bool { return h.Cell == host.Cell() })
		if own < 0 {
			continue
		}

		u := backups.NewUnit(r.ctx, host, status, status.Backups[own])
		err = r.compareWith(u, text)
		if err == nil {
			return nil
		}
		dissenters = append(dissenters, fmt.Sprintf("%s (%s)", host.Path, output.Printable(err.Error())))
	}

	if len(dissenters) > 0 {
		return exit.Errorf(exit.Failed, "%s cannot confirm backup %s as %s has read it, so nothing was changed: if the hosts have "+
			"different destinations, use --ssh to choose the one that you trust", strings.Join(dissenters, " and "), r.backup.ID, r.session.Path)
	}

	r.app.Talk("warning: no other host has a backup destination, so only %s vouches for these definitions", r.session.Path)
	return nil
}

// compareWith returns an error unless a unit leads to the same backup and definitions.
func (r *restoreRun) compareWith(u *backups.Unit, definitions []byte) error {
	listed, err := u.List()
	if err != nil {
		return err
	}

	// A backup may have finished since the first host listed them.
	const listingTime = time.Minute
	listed = slices.DeleteFunc(listed, func(b api.Backup) bool { return b.ID != r.backup.ID && time.Since(b.Finished).Abs() < listingTime })

	backup, err := r.choose(listed, r.project, u.Status.Cell.Cluster)
	if err != nil {
		return err
	}
	if !reflect.DeepEqual(backup, r.backup) {
		return fmt.Errorf("it finds backup %.40s, which differs", backup.ID)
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

// withSignature signs a permission to restore, if the cluster requires one, and repeats read until the unit's cell has it.
func (r *restoreRun) withSignature(read func() error) (err error) {
	if err := r.unit.CheckTrusted(); err != nil {
		return err
	}

	r.isSigned, err = volumes.SignRestore(r.session, r.unit.Status)
	if err != nil {
		return err
	}

	for began := time.Now(); ; time.Sleep(200 * time.Millisecond) {
		err := read()
		refusal, isRefused := errors.AsType[*api.ReplyError](err)
		awaitsSignature := r.isSigned && isRefused && refusal.Errno == api.ErrorPermission
		if !awaitsSignature || time.Since(began) > signatureTimeout {
			return err
		}
	}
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
			saved, err := r.unit.Open(api.BackupRead, r.backup.ID+"/"+file)
			if err != nil {
				return err
			}
			defer saved.Close()

			return images.Load(r.ctx, r.app, spec, saved)
		})
		if err != nil {
			return r.unit.Explain(err)
		}
	}

	return nil
}
