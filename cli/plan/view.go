package plan

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// View is the cluster as one host shows it.
type View struct {
	// Workloads has the keys of the goal and, if the goal changes a definition, all other workloads.
	Workloads map[string]Stored
	// Operator is the roster's entry for the key that signs. It is zero if there is none.
	Operator trust.Operator

	// No signature covers the fields below.

	Status *api.Status
	// Rollouts has, by key, the goal's workloads whose latest update has gone wrong.
	Rollouts map[string]Rollout
	// GoodReleases has, for projects in trouble, the release to which a rollback would return. It serves only for advice.
	GoodReleases map[string]uint32
}

// ownView is the part of a view from which a plan may take values: the workloads that the goal names, the other workloads of
// their projects, and the users of the volume groups that they name. All other workloads can only cause findings.
type ownView struct {
	View
	hasRoutes bool // see willHaveRoutes; it is the only fact that a plan takes from the other workloads
}

func (v *View) ownPart(goal Goal) *ownView {
	names, projects, groups := map[string]bool{}, map[string]bool{}, map[string]bool{}
	for _, key := range goal.Keys() {
		names[nameOf(key)] = true
	}
	for _, d := range goal.Workloads {
		projects[d.Spec.ProjectName(d.Key)] = true
		if len(d.Spec.Volumes) > 0 {
			groups[d.Spec.GroupName(d.Key)] = true
		}
	}

	own := &ownView{View: *v, hasRoutes: v.willHaveRoutes(goal)}
	own.Workloads = map[string]Stored{}
	for key, stored := range v.Workloads {
		isRelated := func(spec *workload.Spec) bool { return projects[spec.Project] || groups[spec.GroupName(key)] }
		if names[nameOf(key)] || slices.ContainsFunc(stored.Specs, isRelated) {
			own.Workloads[key] = stored
		}
	}

	own.Status = new(*v.Status)
	own.Status.Workloads = slices.DeleteFunc(slices.Clone(v.Status.Workloads), func(w api.WorkloadStatus) bool { return !names[nameOf(w.Key)] })
	own.Status.Volumes = slices.DeleteFunc(slices.Clone(v.Status.Volumes), func(volume api.VolumeStatus) bool {
		group, _ := workload.SplitVolumeGroup(volume.Name)
		return !groups[group]
	})
	return own
}

// Rollout is the hosts' record of an update that has gone wrong.
type Rollout struct {
	// HasFailed says that the hosts will not try the stored revision again until it is written again.
	HasFailed bool
	// Good is the revision that runs after an automatic rollback. It is nil if no operator is known to have signed one.
	Good *workload.Spec
}

// Stored holds the values of a workload's key. The zero value is a key that was never written.
type Stored struct {
	// Entries has several values if they are concurrent. A value may be a deletion.
	Entries []api.EntryValue
	// Digest identifies the entries, as in [api.Entries].
	Digest string
	// Specs has the entries that can be decoded.
	Specs []*workload.Spec
	// IsUnsigned is set if the hosts show the workload without a valid signature.
	IsUnsigned bool
}

func (s Stored) exists() bool {
	return slices.ContainsFunc(s.Entries, func(v api.EntryValue) bool { return !v.Deleted })
}

func (s Stored) inConflict() bool { return len(s.Entries) > 1 }

// latest returns the spec that stands for the workload, or nil. A restore ends the concurrent values that precede it.
func (s Stored) latest() (spec *workload.Spec) {
	for _, other := range s.Specs {
		if spec == nil || other.RestoreID >= spec.RestoreID {
			spec = other
		}
	}
	return spec
}

// namesake returns the key of an existing workload that has the same name as a key, but another kind, or "".
func (v *View) namesake(key string) string {
	for _, kind := range []workload.Kind{workload.KindSpread, workload.KindStateful, workload.KindWasm, workload.KindJob} {
		if other := workload.Key(kind, nameOf(key)); other != key && v.Workloads[other].exists() {
			return other
		}
	}
	return ""
}

// usersOf returns the stored specs that mount volumes of a group, in the order of their keys.
func (v *View) usersOf(group string) (users []*workload.Spec) {
	for _, key := range slices.Sorted(maps.Keys(v.Workloads)) {
		for _, spec := range v.Workloads[key].Specs {
			if len(spec.Volumes) > 0 && spec.GroupName(key) == group {
				users = append(users, spec)
			}
		}
	}
	return users
}

// cellOf returns the ID of the present installation of a host, or 0.
func (v *View) cellOf(host string) uint64 {
	for _, cell := range v.Status.Cells {
		if cell.State != api.MemberGone && cell.Hostname == host {
			id, _ := strconv.ParseUint(cell.ID, 16, 64) // an invalid one is unknown
			return id
		}
	}
	return 0
}

// statusOf returns the status of a workload, or nil.
func (v *View) statusOf(key string) *api.WorkloadStatus {
	at := slices.IndexFunc(v.Status.Workloads, func(w api.WorkloadStatus) bool { return w.Key == key })
	if at < 0 {
		return nil
	}
	return &v.Status.Workloads[at]
}

// wayBack says how to return a workload's project to its last good release.
func (v *View) wayBack(w *api.WorkloadStatus) string {
	project := cmp.Or(w.Project, nameOf(w.Key))
	return cmdline.RollbackAdvice(project, v.GoodReleases[project])
}

func nameOf(key string) string {
	_, name, _ := strings.Cut(key, ".")
	return name
}

// FindVolume returns the status of a volume group, or nil.
func FindVolume(status *api.Status, name string) *api.VolumeStatus {
	if at := slices.IndexFunc(status.Volumes, func(v api.VolumeStatus) bool { return v.Name == name }); at >= 0 {
		return &status.Volumes[at]
	}
	return nil
}

// ServesPreviousRevision reports whether a workload, whose status may be nil, relies on a revision that it is leaving.
func ServesPreviousRevision(w *api.WorkloadStatus) bool {
	isPrevious := func(i api.InstanceInfo) bool { return i.State == api.InstanceReady && i.Digest != w.Digest }
	return w != nil && !w.Good && slices.ContainsFunc(w.Instances, isPrevious)
}
