package move

import (
	"cmp"
	"maps"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/plan"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// projectState is what the cluster has of a project, or of several.
type projectState struct {
	registers *client.Registers
	specs     map[string]*workload.Spec // by key
	status    *api.Status
	operator  trust.Operator
}

func (m *Move) readState(s *client.Session) (projectState, error) {
	return readState(s, []string{m.Project.Name}, plan.Goal{Workloads: m.Workloads}.Keys()...)
}

// readState also reads some keys that need not exist, so that they can be written.
func readState(s *client.Session, projects []string, keys ...string) (state projectState, err error) {
	state.registers, err = s.ReadAll(keys...)
	if err != nil {
		return state, err
	}

	state.operator = state.registers.Operator()
	state.status, err = s.Status()
	if err != nil {
		return state, err
	}
	return state.of(projects...)
}

// of returns the state that some projects had at the same moment.
func (p projectState) of(projects ...string) (projectState, error) {
	state := p
	state.specs = map[string]*workload.Spec{}
	for _, stored := range state.registers.All() {
		values := client.SpecsIn(stored)
		if len(values) == 0 || !slices.Contains(projects, values[0].Project) {
			continue
		}

		// Of concurrent values, a released one outranks the holds that it has ended.
		spec := cmp.Or(workload.HeldBy(values), values[max(slices.IndexFunc(values, isRunnable), 0)])
		state.specs[stored.Key] = spec

		// A hold says that its volumes may be deleted, so no host may make one up.
		if err := stored.CheckSigned(); err != nil && spec.IsBeingMoved() {
			return state, err
		}
	}
	return state, nil
}

func (p projectState) any(matches func(*workload.Spec) bool) bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(p.specs)), matches)
}

func (p projectState) mounts(volume string) bool {
	return p.any(func(spec *workload.Spec) bool {
		return slices.ContainsFunc(spec.Volumes, func(v workload.Volume) bool { return v.Name == volume })
	})
}

// createsData reports whether some workloads begin the project, or mount a volume that it has not had.
func (p projectState) createsData(workloads []plan.Desired) bool {
	return len(p.specs) == 0 || slices.ContainsFunc(workloads, func(d plan.Desired) bool {
		return slices.ContainsFunc(d.Spec.Volumes, func(v workload.Volume) bool { return !p.mounts(v.Name) })
	})
}

// groups returns the volume groups of the workloads that a move holds.
func (p projectState) groups() (names []string) {
	for _, key := range slices.Sorted(maps.Keys(p.specs)) {
		if spec := p.specs[key]; spec.IsBeingMoved() && len(spec.Volumes) > 0 {
			names = with(names, spec.VolumeGroup(key, 0))
		}
	}
	return names
}

// obstacles refuses to move into anything that the cluster has, unless an earlier attempt has created it. A move empties its groups.
func (p projectState) obstacles(name string, workloads []plan.Desired) (refusals []string) {
	if p.any(func(spec *workload.Spec) bool { return !spec.IsBeingMoved() }) {
		return []string{"both Docker and Colloid have the project " + name + "\n" +
			"  To keep Colloid's project, and start its new volumes without Docker's data, add --start-empty.\n" +
			"  To move Docker's project, first delete Colloid's with `" + cmdline.Format("colloid delete -p %s --volumes", name) + "`."}
	}

	all := p.registers.Specs()
	for _, d := range workloads {
		group := d.Spec.VolumeGroup(d.Key, 0)
		if len(d.Spec.Volumes) == 0 {
			continue
		}

		isForeignUser := func(key string) bool { return p.specs[key] == nil && all[key].IsVolumeGroup(key, group) }
		switch {
		case slices.ContainsFunc(slices.Collect(maps.Keys(all)), isForeignUser):
			refusals = with(refusals, "Colloid already has the volume "+group+", in another project\n  Give the volume another name.")
		case plan.FindVolume(p.status, group) != nil && !slices.Contains(p.groups(), group):
			refusals = with(refusals, "Colloid already has the volume "+group+"\n"+
				"  To run the project on that volume, and leave Docker alone, add --start-empty.\n"+
				"  To move Docker's data instead, first delete the volume with `"+cmdline.Format("colloid volumes rm %s", group)+"`.")
		}
	}
	return refusals
}
