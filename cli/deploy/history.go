package deploy

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// History holds the releases of a project, and its present state.
type History struct {
	Project  string
	Status   *api.Status
	Releases []api.Release             // newest first
	Current  *api.Release              // the newest that the stored workloads match, or nil
	Stored   map[string]*workload.Spec // the project's workloads by key, except for those in conflict
}

// ProjectOf returns the name under which a workload's releases are kept.
func ProjectOf(key, project string) string { return cmp.Or(project, client.NameOf(key)) }

// FindHistory reads the history of the project that has a name, or else of the named workload's project.
func FindHistory(s *client.Session, name string) (*History, error) {
	status, err := s.Status()
	if err != nil {
		return nil, err
	}

	if !slices.ContainsFunc(status.Workloads, func(w api.WorkloadStatus) bool { return w.Project == name }) {
		key, err := s.WorkloadKey(name)
		if err != nil {
			return nil, err
		}

		name = client.NameOf(key)
		if w := client.FindWorkload(status, key); w != nil {
			name = ProjectOf(key, w.Project)
		}
	}

	return ReadHistory(s, status, name)
}

// ReadHistory reads the history of a project.
func ReadHistory(s *client.Session, status *api.Status, project string) (*History, error) {
	var keys []string
	for _, w := range status.Workloads {
		if ProjectOf(w.Key, w.Project) == project {
			keys = append(keys, w.Key)
		}
	}

	registers, err := s.Read(keys...)
	if err != nil {
		return nil, err
	}
	return historyIn(s, status, registers, project)
}

// historyIn is like ReadHistory for workloads that have been read.
func historyIn(s *client.Session, status *api.Status, registers *client.Registers, project string) (h *History, err error) {
	h = &History{Project: project, Status: status, Stored: map[string]*workload.Spec{}}
	h.Releases, err = s.Releases(project)
	if err != nil {
		return nil, err
	}

	for _, w := range status.Workloads {
		if ProjectOf(w.Key, w.Project) != project || w.State == api.WorkloadConflict {
			continue
		}

		for _, spec := range client.SpecsIn(registers.Get(w.Key)) {
			if spec.ProjectName(w.Key) == project && spec.Client == "" { // the jobs of `colloid run` belong to no release
				h.Stored[w.Key] = spec
			}
		}
	}

	if at := slices.IndexFunc(h.Releases, h.isCurrent); at >= 0 {
		h.Current = &h.Releases[at]
		h.Current.Outcome = outcomeOf(status, h.Current)
	}

	return h, nil
}

// storedSpec returns a spec that is stored under a key, or nil if there is none.
func storedSpec(s *client.Session, key string) (spec *workload.Spec, encoded []byte, err error) {
	entries, err := s.Get(key)
	if err != nil {
		return nil, nil, err
	}

	for _, v := range client.LiveValues(entries) {
		if spec, err := workload.Decode(v.Value); err == nil {
			return spec, v.Value, nil
		}
	}

	return nil, nil, nil
}

// PresentKey returns the key that a workload has now, or "". A service's kind changes with its first or last volume.
func (h *History) PresentKey(key string) string {
	if client.FindWorkload(h.Status, key) != nil {
		return key
	}
	return KeyOf(h.Stored, client.NameOf(key))
}

// matches reports whether the stored workloads have the revisions of a release. Some may have been deleted since.
func (h *History) matches(release api.Release) bool {
	matched := false
	for _, revision := range release.Revisions {
		if h.PresentKey(revision.Key) == "" {
			continue
		}

		spec, _ := workload.Decode(revision.Spec)
		if !workload.SameRevision(spec, h.Stored[revision.Key]) {
			return false
		}
		matched = true
	}

	return matched
}

// isCurrent is like matches, but a release from before a restore has ended even if its code runs again.
func (h *History) isCurrent(release api.Release) bool {
	for key, spec := range SpecsOf(release) {
		if stored := h.Stored[key]; stored != nil && stored.RestoreID > spec.RestoreID {
			return false
		}
	}
	return h.matches(release)
}

// outcomeOf judges the release that is current. An outage after its probation does not count against it.
func outcomeOf(status *api.Status, release *api.Release) api.ReleaseOutcome {
	outcome := api.ReleaseGood
	for _, revision := range release.Revisions {
		w := client.FindWorkload(status, revision.Key)
		spec, err := workload.Decode(revision.Spec)
		isJudged := err == nil && !revision.Skipped && spec.Schedule == ""
		if w == nil || !isJudged {
			continue
		}

		isProven := w.Good || (w.WasGood && !spec.Job) // a new container is no new version
		wasReady := isProven && w.Desired == "" && w.State != api.WorkloadStalled
		hasPassed := isComplete(w) || wasReady
		switch {
		case hasPassed && isUnanswered(status, w):
			// Its instances are ready but serve no visitor, so a rollback must not choose it.
			return api.ReleaseFailed
		case hasPassed && w.PortCheck != nil && w.PortCheck.State == api.PortsFailed:
			return api.ReleaseFailed
		case hasPassed && w.PortCheck != nil && w.PortCheck.State != api.PortsPassed:
			outcome = api.ReleaseUnproven
		case hasPassed:
		case rolloutExit(w, afterSettling) == exit.NeedsOperator || w.State == api.WorkloadCrashLoop:
			return api.ReleaseFailed
		default:
			outcome = api.ReleaseUnproven
		}
	}

	return outcome
}

// HasEnded reports whether a key is that of a job which has succeeded.
func (h *History) HasEnded(key string) bool {
	w := client.FindWorkload(h.Status, key)
	return strings.HasPrefix(key, string(workload.KindJob)+".") && w != nil && w.State == api.WorkloadEnded
}

// IsBeingRestored reports whether a restore holds any workload of the project.
func (h *History) IsBeingRestored() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(h.Stored)), (*workload.Spec).IsBeingRestored)
}

// IsInEffect reports whether the project is at a release, or as near to it as an earlier rollback has brought it.
func (h *History) IsInEffect(release api.Release) bool {
	if h.Current == nil {
		return false
	}

	hasSameWorkloads := slices.Equal(sortedKeysOf(release), sortedKeysOf(*h.Current))
	return h.Current.RollbackTo == release.Number || (hasSameWorkloads && h.matches(release))
}

func sortedKeysOf(release api.Release) (keys []string) {
	for _, revision := range release.Revisions {
		keys = append(keys, revision.Key)
	}

	slices.Sort(keys)
	return keys
}

// LastGood returns the newest good release that is not in effect, and that no rollback has abandoned.
func (h *History) LastGood() (*api.Release, error) {
	newest := uint32(math.MaxUint32) // the releases after this one were abandoned
	var inEffect uint32              // a release that is in effect through a chain of rollbacks
	for i, release := range h.Releases {
		if release.Number > newest || release.Outcome == api.ReleaseFailed {
			continue
		}

		if release.Number == inEffect || h.IsInEffect(release) {
			inEffect = release.RollbackTo
		} else if release.Outcome == api.ReleaseGood {
			return &h.Releases[i], nil
		}
		newest = cmp.Or(release.RollbackTo, newest)
	}

	return nil, exit.Errorf(exit.Failed, "%s has no other release that is known to be good\n  Name one from `%s`.",
		h.Project, cmdline.Format("colloid releases %s", h.Project))
}

// Find returns the release with a number, or with an ID that begins with at least eight given digits.
func (h *History) Find(name string) (*api.Release, error) {
	found := slices.DeleteFunc(slices.Clone(h.Releases), func(r api.Release) bool {
		hasID := len(name) >= 8 && strings.HasPrefix(r.ID, name)
		return !hasID && fmt.Sprint(r.Number) != name
	})

	switch len(found) {
	case 0:
		return nil, exit.Errorf(exit.Failed, "%s has no release %.20q\n  List the releases with `%s`.",
			h.Project, name, cmdline.Format("colloid releases %s", h.Project))
	case 1:
		return &found[0], nil
	}

	return nil, exit.Errorf(exit.Usage, "%s has several releases %s\n  Use an ID from `%s`.",
		h.Project, name, cmdline.Format("colloid releases %s", h.Project))
}

// OneOffJobs returns the keys of the project's jobs that `colloid run` has started.
func (h *History) OneOffJobs() (keys []string) {
	for _, w := range h.Status.Workloads {
		if ProjectOf(w.Key, w.Project) == h.Project && h.Stored[w.Key] == nil {
			keys = append(keys, w.Key)
		}
	}
	return keys
}

// EndingLabel returns the label for the data of the current release, which the release or restore with an ID ends.
func (h *History) EndingLabel(id string) volumes.Label {
	if h.Current == nil {
		return volumes.Label{ID: id}
	}
	return volumes.Label{ID: id, Release: h.Current.Number, Good: h.Current.Outcome == api.ReleaseGood}
}

// BeingRestoredError returns the error for a change to a project that a restore or a move holds.
func BeingRestoredError(status *api.Status, project string) error {
	isMoved := func(w api.WorkloadStatus) bool { return w.FromDocker && w.Project == project }
	return exit.Errorf(exit.Failed, "%s", cmdline.BeingHeld(project, slices.ContainsFunc(status.Workloads, isMoved)))
}

// DirectoriesOf returns the volumes of a group that the workloads mount.
func DirectoriesOf(specs map[string]*workload.Spec, group string) []string {
	names := map[string]bool{}
	for key, spec := range specs {
		for _, v := range spec.Volumes {
			if spec.IsVolumeGroup(key, group) {
				names[v.Name] = true
			}
		}
	}

	return slices.Sorted(maps.Keys(names))
}

// AllVolumes returns the names of the volumes that the project uses, or has used in a retained release.
func (h *History) AllVolumes() []string {
	names := h.VolumesOf(h.Stored)
	for _, release := range h.Releases {
		names = append(names, h.VolumesOf(SpecsOf(release))...)
	}

	slices.Sort(names)
	return slices.Compact(names)
}

// VolumesOf returns the names of the replicated volumes of some workloads, as far as they exist.
func (h *History) VolumesOf(specs map[string]*workload.Spec) (names []string) {
	for _, v := range h.Status.Volumes {
		if len(DirectoriesOf(specs, v.Name)) > 0 && !slices.Contains(names, v.Name) {
			names = append(names, v.Name)
		}
	}
	return names
}

// SpecsOf returns the readable specs of a release, by key.
func SpecsOf(release api.Release) map[string]*workload.Spec {
	specs := map[string]*workload.Spec{}
	for _, revision := range release.Revisions {
		if spec, err := workload.Decode(revision.Spec); err == nil && spec.ProjectName(revision.Key) == release.Project {
			specs[revision.Key] = spec
		}
	}
	return specs
}

// IsUsedOutside reports whether a workload of any other project uses a volume, even if it is stopped.
func IsUsedOutside(status *api.Status, v *api.VolumeStatus, project string) bool {
	group, _ := workload.SplitVolumeGroup(v.Name)
	return slices.ContainsFunc(status.Workloads, func(w api.WorkloadStatus) bool {
		return w.VolumeGroup == group && ProjectOf(w.Key, w.Project) != project
	})
}

// KeyOf returns the key of the workload with a name, whatever its kind, or "".
func KeyOf(specs map[string]*workload.Spec, name string) string {
	for key := range specs {
		if client.NameOf(key) == name {
			return key
		}
	}

	return ""
}
