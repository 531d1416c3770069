package plan

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// define adds the steps for the workloads that get a whole definition.
func (p *planner) define() {
	var written []*Step
	for _, d := range p.goal.Workloads {
		st := &Step{Desired: d, Replaces: p.findReplaced(d)}
		st.Spec = clone(d.Spec)
		p.addStep(st)
		p.refuseIfRestoring(cmp.Or(st.Replaces, st.Key))

		st.inherit(p.replaced(st))
		st.markImplicitVolumes()
		if p.goal.Move != nil {
			st.Spec = p.goal.Move.Hold(st.Spec, workload.RestoreDone)
		}

		p.locatePaths(st)
		for _, n := range d.Notes {
			p.note(CodeDefinition, st, n.Part, n.Message)
		}

		if d.Origin.isFile() {
			p.applyLimits(st)
			written = append(written, st)
		}
	}

	for _, g := range volumeGroupsOf(written) {
		p.chooseAwaitedData(g)
		p.chooseReplication(g)
	}

	for _, st := range p.Steps {
		st.awaitNoData()
		p.chooseDirect(st)
		p.markTask(st)
		p.settleEdition(st)
		p.recordSpellings(st)
		p.settleMarks(st)
		p.compare(st)
	}
}

// findReplaced returns the key under which a service is stored if its kind changes, and otherwise "".
func (p *planner) findReplaced(d Desired) string {
	other := p.view.namesake(d.Key)
	if other == "" || p.view.Workloads[d.Key].exists() {
		return ""
	}

	// A native file names the kind, so there the workload is another one. Writing it would leave two with one name.
	old := p.view.Workloads[other].latest()
	isInProject := old != nil && old.ProjectName(other) == d.Spec.ProjectName(d.Key)
	if isInProject && (d.Origin == FromCompose || d.Origin == FromCluster) {
		return other
	}

	p.refuse(CodeNameTaken, d.Key, "%s: %s has the same name, and a workload cannot change its kind\n  Run `%s` first.",
		d.Key, other, cmdline.Format("colloid delete %s", other))
	return ""
}

// inherit gives a definition the state of the stored workload. Without that, an unchanged file would restart the
// workload, and a service would not find the files that hosts have kept for it.
func (st *Step) inherit(stored Stored) {
	spec, old := st.Spec, stored.latest()
	if old == nil {
		st.succeedDeleted(stored)
		return
	}

	spec.Inherit(old)
	if st.Origin.isFile() {
		spec.KeepBothFamilies(old)
	}
	spec.Accept(old.Accepted...)
	if st.Recreates {
		spec.Recreate()
	}
	st.undoEdits(old)

	st.Spec = WithOutdatedWrites(spec, func(name string) uint64 {
		at := slices.IndexFunc(old.DependsOn, func(d workload.Dependency) bool { return d.Name == name })
		if at < 0 {
			return 0
		}
		return old.DependsOn[at].Outdated
	})

	// An image that was not inspected is a previous one, or is taken for a version of it.
	if spec.KeepsFiles() && !st.IsInspected && len(spec.ImageVolumes) == 0 {
		hasImage := func(other *workload.Spec) bool { return other.ImageDigest == spec.ImageDigest }
		if at := slices.IndexFunc(stored.Specs, hasImage); at >= 0 {
			old = stored.Specs[at]
		}
		st.Spec.ImageVolumes = old.ImageVolumes

		// Status could not see a new tmpfs among the settings that travel with the environment.
		if old.EnvironmentDigest != spec.EnvironmentDigest {
			isHidden := func(path string) bool { return slices.Contains(st.Mounts, path) && !spec.Mounts(path) }
			st.Spec.ImageVolumes = slices.DeleteFunc(slices.Clone(old.ImageVolumes), isHidden)
		}
	}
}

// succeedDeleted tells a workload from a deleted one with its key. Hosts may still have that job's result, or that service's files.
func (st *Step) succeedDeleted(stored Stored) {
	st.Spec = WithOutdatedWrites(st.Spec, func(string) uint64 { return 0 })
	if len(stored.Entries) == 0 {
		return
	}

	deletion := stored.Entries[0].Sequence
	if st.Spec.Job {
		st.Spec.Generation = uint8(1 + deletion%math.MaxUint8)
	}
	if st.Spec.KeepsFiles() {
		st.Spec.Incarnation = uint16(1 + deletion%math.MaxUint16)
	}
}

// applyLimits gives a workload the limits of the operator's deploy key where its file has none. Hosts refuse it otherwise.
func (p *planner) applyLimits(st *Step) {
	o := p.view.Operator
	changes := o.ApplyLimits(st.Spec)
	if len(changes) == 0 {
		return
	}

	limited := fmt.Sprintf("the deploy key %s limits %s", o.Name, strings.Join(changes, ", and "))
	p.note(CodeLimits, st, limits, st.Name()+": "+limited)
	if err := st.Spec.Validate(); err != nil {
		p.reject(st, fmt.Errorf("%s: %w", limited, err))
	}
}

func limits(spec *workload.Spec, _ []string) any {
	sizes := []uint32{spec.MemoryMiB}
	for _, v := range spec.Volumes {
		sizes = append(sizes, v.SizeMiB)
	}
	return sizes
}

// locatePaths records which installation of its host has each path. A reinstalled host has the same name and no memory of
// the path, and would create an empty directory in place of the data.
func (p *planner) locatePaths(st *Step) {
	for i, m := range st.Spec.HostMounts {
		if m.Host != "" && m.Cell == 0 {
			st.Spec.HostMounts[i].Cell = p.cellOfPath(st, m)
		}
	}
}

// cellOfPath returns the value of HostMount.Cell for a mount of a workload.
func (p *planner) cellOfPath(st *Step, m workload.HostMount) uint64 {
	for _, old := range p.replaced(st).hostMounts() {
		if old.Host == m.Host && old.Path == m.Path {
			return old.Cell
		}
	}

	// A new service or a one-off job must not create the directory for which another service of its project waits.
	for _, key := range slices.Sorted(maps.Keys(p.view.Workloads)) {
		for _, spec := range p.view.Workloads[key].Specs {
			at := slices.IndexFunc(spec.HostMounts, func(old workload.HostMount) bool { return contains(old, m) })
			if at >= 0 && spec.Project == st.Spec.Project {
				return spec.HostMounts[at].Cell
			}
		}
	}
	return p.view.cellOf(m.Host)
}

func contains(outer, inner workload.HostMount) bool {
	return outer.Host == inner.Host && workload.IsWithin(inner.Path, outer.Path)
}

func (s Stored) hostMounts() (mounts []workload.HostMount) {
	for _, spec := range s.Specs {
		mounts = append(mounts, spec.HostMounts...)
	}
	return mounts
}

// compare sets the result of a step that has a whole definition.
func (p *planner) compare(st *Step) {
	stored := p.replaced(st)
	encoded, _ := workload.Encode(st.Spec) // encode reports the error

	if stored.inConflict() && p.goal.Force && p.goal.Resolves == "" {
		p.overrideConflict(st.Key)
	}

	switch {
	case p.goal.Resolves != "":
		st.Result = Resolved
	case stored.inConflict() && !p.goal.Force:
		st.Result = Conflict // choosing among concurrent values would silently discard someone's edit
		st.awaitsForce = true
	case !stored.exists():
		st.Result = Created
		st.Changes = workload.Diff(nil, st.revision().Spec)
	case !stored.inConflict() && bytes.Equal(stored.Entries[0].Value, encoded):
		st.Result = p.retry(st)
	case !stored.inConflict() && len(stored.Specs) == 1 && workload.DiffersOnlyInMarks(stored.Specs[0], st.Spec):
		st.Result, st.HasNewMarks = p.retry(st), true
	default:
		st.Result = Updated
		st.Changes = st.diff()
	}

	differs := func(old *workload.Spec) bool { return !workload.SameDefinition(old, st.Spec) }
	st.isRedefined = len(stored.Specs) == 0 || st.undoesEdits || slices.ContainsFunc(stored.Specs, differs)
}

// retry returns the result of a workload whose definition stays. It is written again if its rollout or its run has failed.
func (p *planner) retry(st *Step) Result {
	w := p.view.statusOf(st.Key)
	if st.Starts && !st.Spec.Job && st.Spec.Replicas > 0 && runsAgainOnStart(st.Spec, w) {
		st.Spec.Generation++
		return Retried
	}

	runsOnce := st.Spec.Job && st.Spec.Schedule == "" // a scheduled job has a next run
	hasRun := runsOnce && w != nil
	runHasFailed := hasRun && w.State == api.WorkloadFailed
	isRepeated := hasRun && st.Reruns && w.State == api.WorkloadEnded
	needsNewAttempt := runHasFailed || isRepeated || p.view.Rollouts[st.Key].HasFailed
	if p.goal.RestoresData || !needsNewAttempt {
		return Unchanged
	}

	// Hosts remember the result of a job's revision, so only a new one runs.
	if runsOnce {
		st.Spec.Generation++
	}
	return Retried
}

func (st *Step) diff() []string {
	if len(st.previous) == 0 {
		return []string{"replaces an invalid specification"}
	}

	old, next := st.previous[0], st.revision()
	changes := workload.Diff(old.Spec, next.Spec)
	if st.Base == old.EnvironmentDigest { // it keeps all secrets and files
		return changes
	}

	suffix := ""
	if st.Base != [32]byte{} { // its content is unknown here
		suffix = " (unless the new env_digest has it)"
	}

	for _, name := range old.sealed {
		name = withoutDetails(name)
		if !slices.ContainsFunc(next.sealed, func(other string) bool { return withoutDetails(other) == name }) {
			changes = append(changes, "- "+name+suffix)
		}
	}
	return changes
}

// withoutDetails cuts the mode and the size off the name of a sealed file.
func withoutDetails(name string) string {
	name, _, _ = strings.Cut(name, " mode=")
	return name
}
