package restore

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"

	"colloid.net/cli/deploy"
	"colloid.net/cli/volumes"
	"colloid.net/internal/workload"
)

// Rollbacks with data, restores and copies share one procedure:
//
//  1. Choose the sources, verify them and check for room, while the project still runs. Store the plan in the cluster.
//  2. Hold every workload of the project, in the phase RestoreReplacing, and wait until all have exited.
//  3. Save the present data, once for each restore, and replace the data of each volume with the snapshot that its holds name.
//  4. Write the revisions that are to run, still held, in the phase RestoreDone.
//  5. Release them.
//
// Going back is the same from step 2 on, with the saved data, the previous revisions and the phase RestoreUndone. All state
// is in the plan and in the specs, so any operator can continue in either direction. Data changes only while every workload
// is in RestoreReplacing, and never once one has been released.

// restorePlan is all that is needed to finish the restore of one project, or to go back.
type restorePlan struct {
	Project string `json:"project"`
	ID      uint64 `json:"id"`
	From    string `json:"from,omitempty"` // see workload.Restore

	// These describe the release that the restore becomes.
	Summary    string `json:"summary"`
	RollbackTo uint32 `json:"rollback_to,omitempty"`
	Commit     string `json:"commit,omitempty"`

	Saved    volumes.Label     `json:"saved"`    // of the snapshots of the present data
	Previous map[string][]byte `json:"previous"` // encoded specs, by key
	Target   map[string][]byte `json:"target"`
	OneOff   []string          `json:"one_off,omitempty"` // the keys of the jobs of `colloid run`, which end in either case
	Volumes  []VolumeChange    `json:"volumes"`
	// Others are the volumes of the present workloads that stay as they are. They are saved too, because the data with which
	// the present release has ended must be complete.
	Others []string `json:"others,omitempty"`
	// Release is the number of the release to which the restored data belongs, or 0.
	Release uint32 `json:"release,omitempty"`
	// StartsLast is set if the project wanted more room than it had when its backup was made.
	StartsLast bool `json:"starts_last,omitempty"`
	// IsOlder is set if the project comes from an older backup than the others.
	IsOlder bool `json:"older,omitempty"`

	digest        [32]byte     // of the stored form
	prepare       func() error // takes step 1; nil if an earlier command has
	hasBegun      bool         // some workloads may be held
	hasData       bool         // an earlier run has completed step 3
	hasEnded      bool         // all workloads are released
	isPartlySaved bool         // a volume had no complete data to save
}

// VolumeChange is a volume group that gets other data.
type VolumeChange struct {
	Name   string         `json:"name"`
	Source volumes.Source `json:"source"`
	// IsNew is set if the volume does not exist yet, and so has no data to save.
	IsNew bool `json:"new,omitempty"`
	// NoUndo is set if the operator has chosen not to save the present data.
	NoUndo bool `json:"no_undo,omitempty"`
	// Directories is set for a backup and for a copy; see volumes.Target.
	Directories []string `json:"directories,omitempty"`

	isUndo bool // Source is the saved data
}

// keys returns those of all workloads that the restore may write.
func (p *restorePlan) keys() []string {
	keys := slices.Concat(slices.Collect(maps.Keys(p.Previous)), slices.Collect(maps.Keys(p.Target)), p.OneOff)
	slices.Sort(keys)
	return slices.Compact(keys)
}

// revisions returns the specs that are to run once the data is in a phase.
func (p *restorePlan) revisions(outcome workload.RestorePhase) (map[string]*workload.Spec, error) {
	encoded := p.Target
	if outcome == workload.RestoreUndone {
		encoded = p.Previous
	}

	specs := map[string]*workload.Spec{}
	for key, value := range encoded {
		spec, err := workload.Decode(value)
		if err != nil {
			return nil, fmt.Errorf("the plan has an invalid definition of %.100q: %w", key, err)
		}

		spec.RestoreID = p.ID
		specs[key] = spec
	}

	return specs, nil
}

// restoreCluster is what the procedure needs from a cluster.
type restoreCluster interface {
	// persist may repeat a step that has lost its connection.
	persist(ctx context.Context, step func() error) error
	// read returns the values of each key that has any.
	read(keys []string) (map[string][]*workload.Spec, error)
	// write changes keys of the last read, the deletions first. It fails if a key has changed since then.
	write(changes []write) error
	awaitExit(ctx context.Context, keys []string) error
	// awaitPlacement waits for a limited time until the workloads have the room that they reserve.
	awaitPlacement(ctx context.Context, keys []string)

	save(ctx context.Context, p *restorePlan, v VolumeChange) error
	// saveOthers only warns if it fails.
	saveOthers(ctx context.Context, p *restorePlan)
	// findSaved returns false if save has not succeeded for the volume, whose data has then not been replaced.
	findSaved(ctx context.Context, p *restorePlan, v VolumeChange) (volumes.Source, bool, error)
	// replace calls check at the last moment before the data changes.
	replace(ctx context.Context, p *restorePlan, v VolumeChange, check func() error) error
	// queue has the hosts fill the new volumes from their backups, in order, even if this command ends. It only warns if it fails.
	queue(ctx context.Context, plans []*restorePlan, check func(*restorePlan) error)
	// cancel stops the download of a volume's backup.
	cancel(ctx context.Context, p *restorePlan, v VolumeChange) error
	// record reports the end of a restore, and records the project's new release.
	record(p *restorePlan, outcome workload.RestorePhase) error
}

// write sets a workload, or deletes it if spec is nil.
type write struct {
	key  string
	spec *workload.Spec
}

var (
	errTakenOver = errors.New("another command has taken over this restore")
	errDiscarded = errors.New("a volume may have been replaced with --no-undo, so the restore can only be finished")
	errReleased  = errors.New("some workloads have been started already, so their data must not change again")
)

// procedure is one command's work on the plans that share an ID.
type procedure struct {
	cluster restoreCluster
	plans   []*restorePlan
	outcome workload.RestorePhase // RestoreDone or RestoreUndone
	run     uint32
	results results
}

// execute takes the plans from wherever they are to the outcome. A project that fails stays at that step.
func (r *procedure) execute(ctx context.Context) {
	lacksData := func(p *restorePlan) bool { return !p.hasData }
	stop := func(plans []*restorePlan) {
		r.takeSteps(ctx, plans, func(*restorePlan) bool { return true }, r.prepare, r.inspect)
		r.takeSteps(ctx, plans, lacksData, r.hold, r.cancelDownloads, r.awaitExit, r.save)
	}

	// If step 1 downloads a backup, the project runs until its turn. The others stop now, so that the hosts can create and fill
	// their volumes without this command.
	awaitsTurn := func(group []*restorePlan) bool { return slices.ContainsFunc(group, (*restorePlan).downloadsFirst) }
	groups := groupsOf(r.plans)
	first := slices.Concat(slices.DeleteFunc(slices.Clone(groups), awaitsTurn)...)
	stop(first)
	if r.outcome == workload.RestoreDone {
		r.cluster.queue(ctx, slices.DeleteFunc(r.results.remaining(first), func(p *restorePlan) bool { return p.hasData }), r.check)
	}

	for _, group := range groups {
		if awaitsTurn(group) {
			stop(group)
		}
		r.takeSteps(ctx, group, lacksData, r.replace)
		r.takeSteps(ctx, group, func(p *restorePlan) bool { return !p.StartsLast }, r.writeRevisions, r.release, r.record)
	}

	// A revision reserves its room as soon as it is written, and is never stopped to make room for another. A project that had
	// been waiting for room could therefore keep one that had been running from coming back.
	startsLast := func(p *restorePlan) bool { return p.StartsLast }
	var started []string
	for _, p := range slices.DeleteFunc(r.results.remaining(r.plans), startsLast) {
		started = append(started, p.keys()...)
	}
	if len(started) > 0 && slices.ContainsFunc(r.results.remaining(r.plans), startsLast) {
		r.cluster.awaitPlacement(ctx, started)
	}

	r.takeSteps(ctx, r.plans, startsLast, r.writeRevisions, r.release, r.record)
}

// takeSteps takes steps for the selected plans. Projects may share volumes, so none of them takes a step
// before all have tried the previous one.
func (r *procedure) takeSteps(ctx context.Context, plans []*restorePlan, isSelected func(*restorePlan) bool,
	steps ...func(context.Context, *restorePlan) error) {
	for _, step := range steps {
		r.results.each(plans, func(p *restorePlan) error {
			if !isSelected(p) {
				return nil
			}
			if err := ctx.Err(); err != nil {
				return err
			}
			return r.cluster.persist(ctx, func() error { return step(ctx, p) })
		})
	}
}

func (r *procedure) prepare(_ context.Context, p *restorePlan) error {
	if p.prepare == nil {
		return nil
	}
	return p.prepare()
}

// inspect finds out how far earlier runs have got.
func (r *procedure) inspect(_ context.Context, p *restorePlan) error {
	p.hasBegun = true
	specs, err := r.read(p)
	if err == nil {
		p.hasData, err = r.hasData(p, specs)
	}
	return err
}

// read returns the spec of each of a plan's workloads that exists. Of conflicting values it returns the one that the
// restore has taken furthest, because the others come from cells that had missed its later steps.
func (r *procedure) read(p *restorePlan) (map[string]*workload.Spec, error) {
	stored, err := r.cluster.read(p.keys())
	if err != nil {
		return nil, err
	}

	progress := func(spec *workload.Spec) int {
		switch {
		case spec.RestoreID < p.ID:
			return 0
		case spec.Restore.Phase == workload.RestoreReplacing:
			return 2 // a change of direction may have begun, so the other phases prove nothing
		case spec.IsBeingRestored():
			return 1
		}
		return 3
	}

	specs := map[string]*workload.Spec{}
	for key, values := range stored {
		specs[key] = slices.MaxFunc(values, func(a, b *workload.Spec) int { return progress(a) - progress(b) })
		if specs[key].RestoreID > p.ID {
			return nil, errTakenOver
		}
	}

	return specs, nil
}

func (p *restorePlan) isReleased(spec *workload.Spec) bool {
	return spec.RestoreID == p.ID && !spec.IsBeingRestored()
}

// hasData reports whether an earlier run has completed step 3 for the outcome.
func (r *procedure) hasData(p *restorePlan, specs map[string]*workload.Spec) (bool, error) {
	var isReached, isOpposed, hasReleased bool
	for _, spec := range specs {
		phase := spec.Restore.Phase
		isDecided := spec.IsBeingRestored() && phase != workload.RestoreReplacing
		isReached = isReached || phase == r.outcome
		isOpposed = isOpposed || (isDecided && phase != r.outcome)
		hasReleased = hasReleased || p.isReleased(spec)
	}

	switch {
	case hasReleased && isOpposed:
		// A released workload may have written since, and changing direction would discard that unsaved.
		return false, errReleased
	case hasReleased && !isReached:
		// No held spec is left to show which way the other run has gone.
		return false, errTakenOver
	}
	// Step 4 begins only when all data is in place, so one spec in the phase proves it, unless a run has since gone the other way.
	return isReached && !isOpposed, nil
}

// held returns a spec as this run holds it in a phase.
func (r *procedure) held(p *restorePlan, spec *workload.Spec, phase workload.RestorePhase) *workload.Spec {
	held := *spec
	held.RestoreID = p.ID
	held.Restore = workload.Restore{Phase: phase, Run: r.run, Plan: p.digest, From: p.From}
	return &held
}

// hold stops the project, and takes it over from any other run.
func (r *procedure) hold(_ context.Context, p *restorePlan) error {
	specs, err := r.read(p)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(slices.Collect(maps.Values(specs)), p.isReleased) {
		return errReleased
	}
	if r.outcome == workload.RestoreUndone && p.mayHaveDiscarded(specs) {
		return errDiscarded
	}

	stored := maps.Clone(specs)
	if r.outcome == workload.RestoreDone {
		creators, err := p.volumeCreators()
		if err != nil {
			return err
		}
		maps.Copy(specs, creators)
	}

	var changes []write
	for _, key := range slices.Sorted(maps.Keys(specs)) {
		held := r.held(p, specs[key], workload.RestoreReplacing)

		// This run can be interrupted too, and the next one must still know that the old data may be gone.
		if old := stored[key]; old != nil && old.RestoreID == p.ID && p.lacksUndo(key, old) {
			held.Restore.Snapshot, held.Restore.Slot = old.Restore.Snapshot, old.Restore.Slot
		}
		changes = append(changes, write{key, held})
	}
	return r.cluster.write(changes)
}

// lacksUndo reports whether the present data of one of a workload's volumes is not saved.
func (p *restorePlan) lacksUndo(key string, spec *workload.Spec) bool {
	return slices.ContainsFunc(p.Volumes, func(v VolumeChange) bool { return v.NoUndo && spec.IsVolumeGroup(key, v.Name) })
}

// mayHaveDiscarded reports whether the replacement of a volume that has no undo may have begun. The volume's snapshots do not show
// that while a rollback is in progress, or if the disks are full.
func (p *restorePlan) mayHaveDiscarded(specs map[string]*workload.Spec) bool {
	for key, spec := range specs {
		hasBegun := spec.Restore.Snapshot != [32]byte{} || spec.Restore.Phase == workload.RestoreDone
		if hasBegun && p.lacksUndo(key, spec) {
			return true
		}
	}
	return false
}

// volumeCreators returns versions of the workloads that make the cluster create their new volumes, and that hold those which
// no present workload uses.
func (p *restorePlan) volumeCreators() (map[string]*workload.Spec, error) {
	present, err := p.revisions(workload.RestoreUndone)
	if err != nil {
		return nil, err
	}

	specs, err := p.revisions(workload.RestoreDone)
	for key, spec := range specs {
		var slots uint16
		for _, v := range p.Volumes {
			lacksUser := v.IsNew || len(deploy.DirectoriesOf(present, v.Name)) == 0
			if _, slot := workload.SplitVolumeGroup(v.Name); lacksUser && spec.IsVolumeGroup(key, v.Name) {
				slots = max(slots, slot+1)
			}
		}

		if slots == 0 {
			delete(specs, key)
			continue
		}

		// Stopped workloads and scheduled jobs would not ask for their volumes.
		spec.SetReplicas(max(spec.Replicas, slots), spec.EveryCell)
		spec.Schedule = ""
		spec.TimeZone = ""
	}

	return specs, err
}

// checkInCharge returns the project's specs, unless another run has taken over or released any of them.
func (r *procedure) checkInCharge(p *restorePlan) (map[string]*workload.Spec, error) {
	specs, err := r.read(p)
	if err == nil && !r.holdsAll(specs) {
		err = errTakenOver
	}
	return specs, err
}

func (r *procedure) holdsAll(specs map[string]*workload.Spec) bool {
	for _, spec := range specs {
		if !spec.IsBeingRestored() || spec.Restore.Run != r.run {
			return false
		}
	}
	return true
}

func (r *procedure) awaitExit(ctx context.Context, p *restorePlan) error {
	specs, err := r.checkInCharge(p)
	if err != nil {
		return err
	}
	return r.cluster.awaitExit(ctx, slices.Sorted(maps.Keys(specs)))
}

// save precedes the first replacement for all volumes, so that a lack of room shows while nothing has changed.
func (r *procedure) save(ctx context.Context, p *restorePlan) error {
	if r.outcome == workload.RestoreUndone {
		return nil
	}

	for _, v := range p.Volumes {
		if v.IsNew || v.NoUndo {
			continue
		}
		if err := r.cluster.save(ctx, p, v); err != nil {
			return err
		}
	}

	r.cluster.saveOthers(ctx, p)
	return nil
}

func (r *procedure) check(p *restorePlan) error {
	_, err := r.checkInCharge(p)
	return err
}

// cancelDownloads keeps the hosts from finishing a restore that is being undone.
func (r *procedure) cancelDownloads(ctx context.Context, p *restorePlan) error {
	for _, v := range p.Volumes {
		if r.outcome != workload.RestoreUndone || v.Source.Backup == "" {
			continue
		}
		if err := r.cluster.cancel(ctx, p, v); err != nil {
			return err
		}
	}
	return nil
}

func (r *procedure) replace(ctx context.Context, p *restorePlan) error {
	check := func() error { return r.check(p) }
	for _, v := range p.Volumes {
		if r.outcome == workload.RestoreUndone {
			if v.IsNew {
				continue
			}

			saved, isSaved, err := r.cluster.findSaved(ctx, p, v)
			if err != nil {
				return err
			}
			if !isSaved {
				continue
			}
			v = VolumeChange{Name: v.Name, Source: saved, isUndo: true}
		}

		if err := r.nameSource(p, v); err != nil {
			return err
		}
		if err := r.cluster.replace(ctx, p, v, check); err != nil {
			return err
		}
	}

	return nil
}

// nameSource writes a volume's source into the holds of its workloads. A hold permits no other change of data, and it
// permits this one only now that the present data is saved. A backup needs an admin's signature anyway.
func (r *procedure) nameSource(p *restorePlan, v VolumeChange) error {
	specs, err := r.checkInCharge(p)
	if err != nil || v.Source.Snapshot == "" {
		return err
	}

	id, _ := hex.DecodeString(v.Source.Snapshot) // an invalid one matches nothing
	var changes []write
	for _, key := range slices.Sorted(maps.Keys(specs)) {
		if specs[key].IsVolumeGroup(key, v.Name) {
			held := r.held(p, specs[key], workload.RestoreReplacing)
			copy(held.Restore.Snapshot[:], id)
			_, held.Restore.Slot = workload.SplitVolumeGroup(v.Name)
			changes = append(changes, write{key, held})
		}
	}

	return r.cluster.write(changes)
}

func (r *procedure) writeRevisions(_ context.Context, p *restorePlan) error {
	stored, err := r.read(p)
	if err != nil {
		return err
	}

	// Unless some workload shows that the data is in place, only the run that has put it there knows.
	hasData, err := r.hasData(p, stored)
	if err != nil {
		return err
	}
	if !hasData && !r.holdsAll(stored) {
		return errTakenOver
	}

	wanted, err := p.revisions(r.outcome)
	if err != nil {
		return err
	}

	var changes, deletions []write
	for _, key := range p.keys() {
		switch old := stored[key]; {
		case old != nil && p.isReleased(old):
		case wanted[key] != nil:
			changes = append(changes, write{key, r.held(p, wanted[key], r.outcome)})
		case old != nil:
			deletions = append(deletions, write{key, nil})
		}
	}

	// A deleted workload may hand its name, its routes or its ports on.
	return r.cluster.write(append(deletions, changes...))
}

func (r *procedure) release(_ context.Context, p *restorePlan) error {
	specs, err := r.read(p)
	if err != nil {
		return err
	}

	var changes []write
	for _, key := range slices.Sorted(maps.Keys(specs)) {
		switch spec := specs[key]; {
		case p.isReleased(spec):
		case spec.Restore.Phase != r.outcome:
			return errTakenOver
		default:
			changes = append(changes, write{key, spec.Released()})
		}
	}

	err = r.cluster.write(changes)
	p.hasEnded = err == nil
	return err
}

func (r *procedure) record(_ context.Context, p *restorePlan) error {
	return r.cluster.record(p, r.outcome)
}
