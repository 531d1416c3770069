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
	"colloid.net/cli/exit"
	"colloid.net/cli/workloads"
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

// RunRestores carries out plans as one restore. No workload of their projects starts before all data is in place.
func RunRestores(ctx context.Context, s *client.Session, restores []*Restore, options Options) error {
	d, incomplete, err := beginRestores(ctx, s, restores, options.Timeout)
	if err != nil {
		return err
	}
	return cmp.Or(d.Finish(ctx, s, workloads.WaitFlags{Enabled: options.Wait, Timeout: options.Timeout}), incomplete)
}

// beginRestores is like RunRestores, but returns once the workloads are released. incomplete is the command's error if
// some files lack attributes.
func beginRestores(ctx context.Context, s *client.Session, restores []*Restore, timeout time.Duration) (d *workloads.Deployment, incomplete, err error) {
	id := newRestoreID(restores)
	var plans []*plan
	for _, r := range restores {
		if err := r.verifySources(ctx, s, timeout); err != nil {
			return nil, nil, exit.WithLine(err, "nothing was changed")
		}
		plans = append(plans, r.plan)
	}

	for _, r := range restores {
		if err := r.store(s, id); err != nil {
			return nil, nil, exit.WithLine(err, "nothing was changed")
		}
	}
	if err := confirmWithPeers(s); err != nil {
		return nil, nil, exit.WithLine(err, "nothing was changed")
	}

	return executePlans(ctx, s, plans, workload.RestoreDone, timeout)
}

// newRestoreID returns an ID above those of all earlier restores of the projects, even if their workloads have been deleted
// since. Its low bits tell concurrent restores apart.
func newRestoreID(restores []*Restore) uint64 {
	const randomBits = 16
	stamp := uint64(time.Now().UnixMilli())
	for _, r := range restores {
		for _, spec := range r.history.Stored {
			stamp = max(stamp, spec.RestoreID>>randomBits+1)
		}
	}
	return stamp<<randomBits | rand.Uint64N(1<<randomBits)
}

func formatRestoreID(id uint64) string { return fmt.Sprintf("%016x", id) }

// verifySources is step 1. A volume that does not exist has no cell yet that could do that.
func (r *Restore) verifySources(ctx context.Context, s *client.Session, timeout time.Duration) error {
	for _, v := range r.plan.Volumes {
		if v.IsNew {
			continue
		}
		if err := r.plan.targetOf(v, timeout).Prepare(ctx, s, v.Source); err != nil {
			return err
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
	if err := workloads.StoreEnvironments(s, r.steps); err != nil {
		return err
	}

	// The saved data belongs to the release that ends, and a rollback to that one undoes the restore.
	if h.Current == nil && len(h.Stored) > 0 {
		ending, err := new(workloads.Deployment).RecordProject(s, h, nil)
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
		return err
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
	specs, err := workloads.StoredSpecs(s)
	if err != nil {
		return err
	}

	maps.DeleteFunc(specs, func(key string, spec *workload.Spec) bool {
		return spec.ProjectName(key) != r.plan.Project || slices.Contains(r.plan.OneOff, key)
	})
	if !maps.EqualFunc(specs, r.history.Stored, func(a, b *workload.Spec) bool { return a.Digest() == b.Digest() }) {
		return exit.Errorf(exit.Conflict, "%s was modified concurrently: review it, and repeat the command", r.plan.Project)
	}
	return nil
}

// executePlans takes steps 2 to 5, and records the releases.
func executePlans(ctx context.Context, s *client.Session, plans []*plan, outcome workload.RestorePhase,
	timeout time.Duration) (all *workloads.Deployment, incomplete, err error) {
	c := &sessionCluster{session: s, timeout: timeout, stored: map[string]*client.Stored{}}
	r := &procedure{cluster: c, plans: plans, outcome: outcome, run: rand.Uint32()}

	stop := attend(ctx, s.Dialer, plans)
	err = r.execute(ctx)
	stop()
	if err != nil {
		return nil, nil, explainInterruption(err, plans[0].Project, outcome)
	}

	all = new(workloads.Deployment)
	for _, p := range plans {
		d, err := p.record(s, outcome)
		if err != nil {
			return nil, nil, err
		}
		all.Status = d.Status
		all.Steps = append(all.Steps, d.Steps...)
	}

	if c.incomplete {
		incomplete = exit.Silent(exit.Failed)
	}
	return all, incomplete, nil
}

func explainInterruption(err error, project string, outcome workload.RestorePhase) error {
	switch {
	case errors.Is(err, errTakenOver):
		return exit.Errorf(exit.Conflict, "%s: %w: see `colloid status`", project, errTakenOver)
	case errors.Is(err, errReleased) && outcome == workload.RestoreUndone:
		return exit.Errorf(exit.Failed, "%s: %w: run `%s`, which says how to undo it",
			project, err, cmdline.Format("colloid restore %s --finish", project))
	case errors.Is(err, errReleased):
		return exit.Errorf(exit.Failed, "%s: %w: run `%s`", project, err, cmdline.Format("colloid restore %s --abort", project))
	}
	return exit.WithLine(err, "the restore is not finished, and "+project+" may be stopped: "+api.RestoreRemedy(project))
}

// record reports the end of a restore, and records the project's new release.
func (p *plan) record(s *client.Session, outcome workload.RestorePhase) (*workloads.Deployment, error) {
	d := &workloads.Deployment{Summary: p.Summary, RollbackTo: p.RollbackTo, Commit: p.Commit}
	if outcome == workload.RestoreUndone {
		d = &workloads.Deployment{Summary: "abort " + p.Summary}
	}

	specs, err := p.revisions(outcome)
	if err != nil {
		return nil, err
	}
	for _, key := range slices.Sorted(maps.Keys(specs)) {
		encoded, _ := workload.Encode(specs[key]) // it has been written
		d.Steps = append(d.Steps, workloads.Step{Desired: workloads.Desired{Key: key, Spec: specs[key], Encoded: encoded}, ApplyResult: workloads.Updated})
	}

	d.Status, err = s.Status(false)
	if err != nil {
		return nil, err
	}

	p.report(s.App, outcome)
	if len(specs) == 0 {
		return d, nil
	}

	d.Histories = map[string]*workloads.History{p.Project: {Project: p.Project}}
	return d, d.Record(s)
}

func (p *plan) report(a *client.App, outcome workload.RestorePhase) {
	if outcome == workload.RestoreUndone {
		a.Data("%s is as it was before the restore", p.Project)
		a.Result.Add(client.KindProject, p.Project, "aborted")
		for _, v := range p.Volumes {
			if v.IsNew {
				a.Talk("colloid: volume %s may have been created, and can be incomplete: `%s` deletes it",
					v.Name, cmdline.Format("colloid volume rm %s", v.Name))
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
	if p.Saved.Release != 0 && slices.ContainsFunc(p.Volumes, func(v VolumeChange) bool { return !v.IsNew }) {
		a.Talk("colloid: to undo, run `%s`", cmdline.Format("colloid rollback %s %d --with-data", p.Project, p.Saved.Release))
	}
}

// Interrupted is a restore that has begun, but not ended.
type Interrupted struct{ plans []*plan }

// Summary describes the restore as its releases will.
func (i Interrupted) Summary() string { return i.plans[0].Summary }

// FindInterrupted returns the restore that holds a project, with the other projects that it holds. For "" it returns all.
func FindInterrupted(s *client.Session, project string) ([]Interrupted, error) {
	stored, err := s.Workloads()
	if err != nil {
		return nil, err
	}

	holds := map[string]map[string]*workload.Spec{} // by project and key
	for _, held := range stored {
		if spec := workloads.HeldSpec(held); spec != nil {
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

	byID := map[uint64][]*plan{}
	for _, name := range slices.Sorted(maps.Keys(holds)) {
		hold := latest(name)
		if project != "" && (holds[project] == nil || hold.RestoreID != latest(project).RestoreID) {
			continue
		}

		p, err := readPlan(s, name, hold)
		if err != nil {
			return nil, err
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
func readPlan(s *client.Session, project string, hold *workload.Spec) (*plan, error) {
	return client.AskAny(s, func(host *client.Session) (*plan, error) {
		var record api.Release
		if err := host.Call(api.CodeRestorePlan, []byte(project+"."+formatRestoreID(hold.RestoreID)), &record); err != nil {
			return nil, host.Explain("read the plan for "+project, err)
		}

		p := &plan{digest: sha256.Sum256(record.RestorePlan)}
		isGenuine := p.digest == hold.Restore.Plan && json.Unmarshal(record.RestorePlan, p) == nil
		matchesHold := p.Project == project && p.ID == hold.RestoreID && p.From == hold.Restore.From
		if !isGenuine || !matchesHold {
			return nil, exit.Errorf(exit.Failed, "%s shows another plan for %s than the one that its workloads name", host.Path, project)
		}
		return p, nil
	})
}

// checkRights keeps a deploy key from having an admin finish, with the admin's rights, a plan that exceeds its own. It also
// keeps a deploy key from taking over a restore that it could not finish.
func (p *plan) checkRights(s *client.Session, outcome workload.RestorePhase) error {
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
				return exit.Errorf(exit.Failed, "the plan for %s exceeds the rights of a key that works on it: %w; "+
					"an admin can try --finish and --abort, or else run `%s`",
					p.Project, err, cmdline.Format("colloid delete -p %s --force", p.Project))
			}
		}
	}

	return nil
}

func (p *plan) checkOperator(o trust.Operator, outcome workload.RestorePhase) error {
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

// Finish completes the restore.
func (i Interrupted) Finish(ctx context.Context, s *client.Session, options Options) error {
	return i.end(ctx, s, workload.RestoreDone, options)
}

// Abort returns to the data and the revisions from before the restore.
func (i Interrupted) Abort(ctx context.Context, s *client.Session, options Options) error {
	return i.end(ctx, s, workload.RestoreUndone, options)
}

func (i Interrupted) end(ctx context.Context, s *client.Session, outcome workload.RestorePhase, options Options) error {
	if err := confirmWithPeers(s); err != nil {
		return err
	}
	for _, p := range i.plans {
		if err := p.checkRights(s, outcome); err != nil {
			return err
		}
	}

	d, incomplete, err := executePlans(ctx, s, i.plans, outcome, options.Timeout)
	if err != nil {
		return err
	}
	return cmp.Or(d.Finish(ctx, s, workloads.WaitFlags{Enabled: options.Wait, Timeout: options.Timeout}), incomplete)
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
