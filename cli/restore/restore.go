package restore

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// Options are the flags that the commands which restore projects have in common.
type Options struct {
	Wait    bool          // until the workloads serve
	Timeout time.Duration // of each wait; 0 means none
}

// batch restores some projects together. Each starts once its own data is in place.
type batch struct {
	ctx     context.Context
	session *client.Session
	options Options

	results    results
	released   map[string]*deploy.Deployment // by project
	incomplete bool                          // some files were restored without all their attributes
}

func newBatch(ctx context.Context, s *client.Session, options Options) *batch {
	return &batch{ctx: ctx, session: s, options: options, results: results{}, released: map[string]*deploy.Deployment{}}
}

// begin carries out new plans, and returns once their workloads are released.
func (b *batch) begin(restores ...*Restore) {
	id := deploy.NewRestoreID()
	var plans []*restorePlan
	for _, r := range restores {
		r.plan.prepare = func() error {
			if err := r.verifySources(b.ctx, b.session, b.options.Timeout); err != nil {
				return err
			}
			if err := r.store(b.session, deploy.RaiseRestoreID(id, r.history.Stored)); err != nil {
				return err
			}
			return confirmWithPeers(b.session)
		}
		plans = append(plans, r.plan)
	}

	b.execute(plans, workload.RestoreDone)
}

// finish waits for the projects that were released, if the options say so, and returns the command's error.
func (b *batch) finish() error {
	flags := deploy.WaitFlags{Enabled: b.options.Wait, Timeout: b.options.Timeout}
	result := &b.session.App.Result
	for _, project := range slices.Sorted(maps.Keys(b.released)) {
		routes := result.Routes
		result.Routes = nil
		b.results.try(project, func() error { return b.released[project].Finish(b.ctx, b.session, flags) })
		result.Routes = append(routes, result.Routes...)
	}

	err := b.results.err()
	if err == nil && b.incomplete {
		return exit.Silent(exit.Failed)
	}
	return err
}

func formatRestoreID(id uint64) string { return fmt.Sprintf("%016x", id) }

// verifySources is step 1. A volume that does not exist has no cell yet that could do that.
func (r *Restore) verifySources(ctx context.Context, s *client.Session, timeout time.Duration) error {
	if err := r.checkNewVolumes(); err != nil {
		return err
	}

	reserved := map[string]uint64{}
	for _, v := range r.plan.Volumes {
		if v.IsNew {
			continue
		}

		target := r.plan.targetOf(v, timeout)
		target.Reserved = reserved
		if err := target.Prepare(ctx, s, v.Source); err != nil {
			return exit.Wrap("check "+v.Source.String(), err)
		}
	}

	return nil
}

// store gives the cluster the plan, and the secrets and files that it needs.
func (r *Restore) store(s *client.Session, id uint64) error {
	p, h := r.plan, r.history
	if err := r.checkUnchanged(s); err != nil {
		return err
	}
	if err := r.change.StoreEnvironments(); err != nil {
		return err
	}

	// The saved data belongs to the release that ends, and a rollback to that one undoes the restore.
	if h.Current == nil && len(h.Stored) > 0 {
		ending, err := new(deploy.Deployment).RecordProject(s, h, nil)
		if err != nil {
			return s.Explain("record the release of "+p.Project, err)
		}
		h.Current = &ending
	}
	if err := h.StoreOutcome(s); err != nil {
		return err
	}

	p.ID = id
	p.Saved = h.EndingLabel(formatRestoreID(id))
	encoded, err := json.Marshal(p)
	if err != nil {
		return exit.Wrap("encode the plan of the restore", err)
	}
	p.digest = sha256.Sum256(encoded)

	// Cells keep the secrets, files and images of the revisions for as long as they keep the plan.
	record := api.Release{Project: p.Project, ID: formatRestoreID(id), RestorePlan: encoded}
	for _, specs := range []map[string][]byte{p.Previous, p.Target} {
		for _, key := range slices.Sorted(maps.Keys(specs)) {
			record.Revisions = append(record.Revisions, api.Revision{Key: key, Spec: specs[key]})
		}
	}

	payload, _ := json.Marshal(record) // it has only strings, numbers and bytes
	what := "the plan for " + p.Project
	return s.Explain("store "+what, s.Deliver(what, func(host *client.Session) error {
		_, err := host.Do(api.CodeRecordRelease, payload)
		return err
	}))
}

// checkUnchanged fails if the project has changed since the plan was shown, which can be long ago.
func (r *Restore) checkUnchanged(s *client.Session) error {
	registers, err := s.ReadAll()
	if err != nil {
		return err
	}

	specs := registers.Specs()
	maps.DeleteFunc(specs, func(key string, spec *workload.Spec) bool {
		return spec.ProjectName(key) != r.plan.Project || slices.Contains(r.plan.OneOff, key)
	})
	if !maps.EqualFunc(specs, r.history.Stored, func(a, b *workload.Spec) bool { return a.Digest() == b.Digest() }) {
		return exit.Errorf(exit.Conflict, "%s was modified concurrently\n  Review it, and repeat the command.", r.plan.Project)
	}
	return nil
}

// execute takes steps 2 to 5, and records the releases.
func (b *batch) execute(plans []*restorePlan, outcome workload.RestorePhase) {
	plans = b.results.remaining(plans)
	c := &sessionCluster{session: b.session, timeout: b.options.Timeout, ticket: deploy.NewRestoreID(), released: b.released}
	c.persists = slices.ContainsFunc(plans, (*restorePlan).readsBackup)
	r := &procedure{cluster: c, plans: plans, outcome: outcome, run: rand.Uint32(), results: b.results}

	var projects []string
	for _, p := range plans {
		projects = append(projects, p.Project)
	}

	stop := deploy.Attend(b.ctx, b.session.App, projects...)
	r.execute(b.ctx)
	stop()
	b.incomplete = b.incomplete || c.incomplete

	for _, p := range plans {
		switch err := b.results[p.Project]; {
		case err == nil || p.hasEnded:
		case !p.hasBegun:
			b.results[p.Project] = exit.WithLine(err, "nothing was changed")
		default:
			b.results[p.Project] = explainInterruption(err, p.Project, outcome)
		}
	}
}

func explainInterruption(err error, project string, outcome workload.RestorePhase) error {
	switch {
	case errors.Is(err, errTakenOver):
		return exit.Errorf(exit.Conflict, "%s: %w\n  Follow its progress with `colloid status`.", project, errTakenOver)
	case errors.Is(err, errReleased) && outcome == workload.RestoreUndone:
		return exit.Errorf(exit.Failed, "%s: %w\n  Run `%s`. That command then prints how to undo the restore.",
			project, err, cmdline.Format("colloid restore %s --finish", project))
	case errors.Is(err, errReleased):
		return exit.Errorf(exit.Failed, "%s: %w\n  Run `%s`.", project, err, cmdline.Format("colloid restore %s --abort", project))
	}
	return exit.WithLine(err, "the restore is not finished, and "+project+" may be stopped\n  You can "+cmdline.RestoreRemedy(project)+".")
}

// record reports the end of a restore, and records the project's new release.
func (p *restorePlan) record(s *client.Session, outcome workload.RestorePhase) (*deploy.Deployment, error) {
	d := &deploy.Deployment{Summary: p.Summary, RollbackTo: p.RollbackTo, Commit: p.Commit}
	if outcome == workload.RestoreUndone {
		d = &deploy.Deployment{Summary: "abort " + p.Summary}
	}

	specs, err := p.revisions(outcome)
	if err != nil {
		return nil, err
	}
	for _, key := range slices.Sorted(maps.Keys(specs)) {
		encoded, _ := workload.Encode(specs[key]) // it has been written
		d.Steps = append(d.Steps, &plan.Step{Key: key, Spec: specs[key], Encoded: encoded, Result: plan.Updated})
	}

	d.Status, err = s.Status()
	if err != nil {
		return nil, err
	}

	p.report(s.App, outcome)
	if len(specs) == 0 {
		return d, nil
	}

	d.Histories = map[string]*deploy.History{p.Project: {Project: p.Project}}
	return d, d.Record(s)
}

func (p *restorePlan) report(a *client.App, outcome workload.RestorePhase) {
	isSaved := !slices.ContainsFunc(p.Volumes, func(v VolumeChange) bool { return v.NoUndo })
	if outcome == workload.RestoreUndone {
		if isSaved {
			a.Data("%s is as it was before the restore", p.Project)
		} else {
			a.Data("%s has its definitions from before the restore", p.Project)
			a.Talk("warning: because of --no-undo, the volume that was being replaced may already have the restored data\n" +
				"  Check the project's data.")
		}

		a.Result.Add(client.KindProject, p.Project, "aborted")
		for _, v := range p.Volumes {
			if v.IsNew {
				a.Talk("volume %s may have been created, and can be incomplete\n  To delete it, run `%s`.",
					v.Name, cmdline.Format("colloid volumes rm %s", v.Name))
			}
		}
		return
	}

	if p.From != "" {
		a.Data("%s created with the data of %s", p.Project, p.From)
		a.Result.Add(client.KindProject, p.Project, "created")
		return
	}

	a.Data("%s restored", p.Project)
	a.Result.Add(client.KindProject, p.Project, "restored")

	canBeUndone := isSaved && !p.isPartlySaved && p.Saved.Release != 0
	if canBeUndone && slices.ContainsFunc(p.Volumes, func(v VolumeChange) bool { return !v.IsNew }) {
		a.Talk("To undo this, run `%s`.", cmdline.Format("colloid rollback %s %d --with-data", p.Project, p.Saved.Release))
	}
}

// Interrupted is a restore that has begun, but not ended.
type Interrupted struct{ plans []*restorePlan }

// readThrough makes the restore read its backups through the unit of a cell.
func (i Interrupted) readThrough(cell string) {
	for _, p := range i.plans {
		for k, v := range p.Volumes {
			if v.Source.Backup != "" {
				p.Volumes[k].Source.Cell = cell
			}
		}
	}
}

// findInterrupted returns the restore that holds a project, with the other projects that it holds. For "" it returns all.
// A project whose plan cannot be read fails.
func (b *batch) findInterrupted(project string) ([]Interrupted, error) {
	stored, err := b.session.Workloads()
	if err != nil {
		return nil, err
	}

	holds := map[string]map[string]*workload.Spec{} // by project and key
	for _, held := range stored {
		if spec := workload.HeldBy(client.SpecsIn(held)); spec != nil {
			name := spec.ProjectName(held.Key)
			if holds[name] == nil {
				holds[name] = map[string]*workload.Spec{}
			}
			holds[name][held.Key] = spec
		}
	}

	// Two restores can begin on the sides of a partition. The later one takes the project over.
	latest := func(name string) *workload.Spec {
		byID := func(a, b *workload.Spec) int { return cmp.Compare(a.RestoreID, b.RestoreID) }
		return slices.MaxFunc(slices.Collect(maps.Values(holds[name])), byID)
	}

	byID := map[uint64][]*restorePlan{}
	for _, name := range slices.Sorted(maps.Keys(holds)) {
		hold := latest(name)
		if project != "" && (holds[project] == nil || hold.RestoreID != latest(project).RestoreID) {
			continue
		}

		if hold.IsBeingMoved() {
			b.results[name] = exit.Errorf(exit.Failed, "%s", cmdline.BeingHeld(name, true))
			continue
		}

		p, err := readPlan(b.session, name, hold)
		if err != nil {
			b.results[name] = err
			continue
		}
		byID[p.ID] = append(byID[p.ID], p)
	}

	var all []Interrupted
	for _, id := range slices.Sorted(maps.Keys(byID)) {
		all = append(all, Interrupted{byID[id]})
	}
	return all, nil
}

// readPlan returns the plan for which a held spec vouches.
func readPlan(s *client.Session, project string, hold *workload.Spec) (*restorePlan, error) {
	return client.AskAny(s, func(host *client.Session) (*restorePlan, error) {
		var record api.Release
		if err := host.Call(api.CodeRestorePlan, []byte(project+"."+formatRestoreID(hold.RestoreID)), &record); err != nil {
			return nil, host.Explain("read the plan for "+project, err)
		}

		p := &restorePlan{digest: sha256.Sum256(record.RestorePlan), hasBegun: true}
		isGenuine := p.digest == hold.Restore.Plan && json.Unmarshal(record.RestorePlan, p) == nil
		matchesHold := p.Project == project && p.ID == hold.RestoreID && p.From == hold.Restore.From
		if !isGenuine || !matchesHold {
			return nil, exit.Errorf(exit.Failed, "%s returned a restore plan for %s that does not match the project's workloads", host.Path, project)
		}
		return p, nil
	})
}

// checkRights keeps a deploy key from having an admin finish, with the admin's rights, a plan that exceeds its own. It also
// keeps a deploy key from taking over a restore that it could not finish.
func (p *restorePlan) checkRights(s *client.Session, outcome workload.RestorePhase) error {
	if isSigned, err := s.RequiresSignatures(); !isSigned {
		return err
	}

	own, err := client.OperatorKey(s.App)
	if err != nil {
		return err
	}

	for _, key := range p.keys() {
		v, err := s.Verify(key)
		if err != nil {
			return err
		}

		signers := []trust.Key{trust.PublicKey(own)}
		for _, head := range v.Heads[key] {
			if spec, err := workload.Decode(head.Value); err == nil && spec.IsBeingRestored() {
				signers = append(signers, head.Signer)
			}
		}

		for _, signer := range signers {
			o, _ := v.Entry(signer)
			if err := p.checkOperator(o, outcome); err != nil {
				return exit.Errorf(exit.Failed, "the restore of %s exceeds the rights of your key or of the key that began it: %w\n"+
					"  An admin can try --finish and --abort, or else run `%s`.",
					p.Project, err, cmdline.Format("colloid delete -p %s --force", p.Project))
			}
		}
	}

	return nil
}

func (p *restorePlan) checkOperator(o trust.Operator, outcome workload.RestorePhase) error {
	if o.Role != trust.RoleDeploy {
		return nil
	}

	revisions := p.Target
	if outcome == workload.RestoreUndone {
		revisions = p.Previous
	}
	for _, key := range p.keys() {
		if err := o.MayDeploy(key, revisions[key]); err != nil {
			return err
		}
	}

	for _, name := range p.Others {
		if group, _ := workload.SplitVolumeGroup(name); !o.Covers(group) {
			return fmt.Errorf("operator %s may not take a snapshot of volume %.80s", o.Name, name)
		}
	}

	for _, v := range p.Volumes {
		isOwn := v.Source.Volume == v.Name || outcome == workload.RestoreUndone
		isCopy := o.MayCopy(p.From) && strings.HasPrefix(v.Source.Volume, p.From+"-")
		group, _ := workload.SplitVolumeGroup(v.Name)
		if !o.Covers(group) || (!isOwn && !isCopy) {
			return fmt.Errorf("operator %s may not give volume %.80s the data of %.80s", o.Name, v.Name, v.Source.Volume)
		}
	}

	return nil
}

// resume completes a restore or, with the outcome RestoreUndone, returns to the data and the revisions from before it.
func (b *batch) resume(i Interrupted, outcome workload.RestorePhase) {
	unconfirmed := confirmWithPeers(b.session)
	b.results.each(i.plans, func(p *restorePlan) error {
		if unconfirmed != nil {
			return unconfirmed
		}
		return p.checkRights(b.session, outcome)
	})

	b.execute(i.plans, outcome)
}

// Describe prints what finishing or aborting the restore does.
func (i Interrupted) Describe(a *client.App, abort bool) {
	for _, p := range i.plans {
		if abort {
			a.Talk("%s returns to the data and the code from before its %s", p.Project, p.Summary)
			continue
		}

		a.Talk("%s: %s", p.Project, p.Summary)
		for _, v := range p.Volumes {
			a.Talk("  volume %s gets %s", v.Name, describeSource(v))
		}
	}
}
