package plan

import (
	"fmt"
	"slices"
	"strings"

	"colloid.net/cli/accept"
	"colloid.net/internal/workload"
)

// marksFormat is the first format whose hosts know workload.Marks.
const marksFormat = 4

// keepOutFailedImages changes the goal so that no file brings back an image which has failed. A script that runs
// `down && pull && up` every night must go on, so this refuses only if the operator has also changed something else.
func (p *planner) keepOutFailedImages() {
	if !slices.ContainsFunc(p.goal.Workloads, func(d Desired) bool { return p.failureOf(d) != nil }) {
		return
	}

	// Only a complete definition can be compared with a stored one.
	trial := &planner{view: p.view, goal: p.goal}
	trial.define()

	p.goal.Workloads = slices.Clone(p.goal.Workloads)
	var keptOut [][32]byte
	for i, st := range trial.Steps {
		d := &p.goal.Workloads[i]
		if failure := p.failureOf(*d); failure != nil {
			keptOut = append(keptOut, d.Spec.ImageDigest)
			p.keepOut(d, st.Spec, *failure)
		}
	}

	all := slices.Clone(p.goal.Workloads)
	p.goal.Workloads = slices.DeleteFunc(p.goal.Workloads, func(d Desired) bool {
		return slices.Contains(keptOut, d.Spec.ImageDigest) && p.isLeftOverJob(d, all)
	})
}

// storedFor returns the key and the only spec of the workload that a definition replaces. The spec is nil unless it can be trusted.
func (p *planner) storedFor(d Desired) (key string, _ *workload.Spec) {
	key = d.Key
	if other := p.view.namesake(key); other != "" && !p.view.Workloads[key].exists() {
		key = other
	}

	stored := p.view.Workloads[key]
	if stored.inConflict() || stored.IsUnsigned {
		return key, nil
	}
	return key, stored.latest()
}

// failureOf returns the mark that keeps out the image of a definition, or nil.
func (p *planner) failureOf(d Desired) *workload.FailedImage {
	_, old := p.storedFor(d)
	if !d.Origin.isFile() || old == nil || old.ImageDigest == d.Spec.ImageDigest {
		return nil
	}
	if AcceptsFailedImage(p.goal.Accepted, d.Name(), old.Project) {
		return nil
	}
	return old.Marks.Find(d.imageDigests()...)
}

// AcceptsFailedImage reports whether the operator wants a workload to take an image that has failed. The name in its file will do.
func AcceptsFailedImage(accepted accept.Set, name, project string) bool {
	return accepted.Lifts(accept.FailedImage, name) || accepted.Names(accept.FailedImage, strings.TrimPrefix(name, project+"-"))
}

func (d *Desired) imageDigests() [][32]byte {
	return append([][32]byte{d.Spec.ImageDigest}, d.RegistryDigests...)
}

// keepOut gives a definition the stored image, or refuses it. complete is its spec as the planner would write it.
func (p *planner) keepOut(d *Desired, complete *workload.Spec, failure workload.FailedImage) {
	key, old := p.storedFor(*d)
	cause := "was rolled back"
	if failure.InRehearsal {
		cause = "has failed a rehearsal"
	}
	cause = fmt.Sprintf("%s (sha256:%.6x) %s", d.Spec.Image, d.Spec.ImageDigest, cause)
	choice := accept.Choice{Kind: accept.FailedImage, Object: d.Name()}

	switch complete.SettingsDigest() {
	case old.SettingsDigest():
		d.Spec = d.Spec.WithImageOf(old)
		d.RegistryDigests, d.OldFiles, d.Renews, d.IsPushed = nil, nil, nil, false
	case failure.Settings:
		*d = p.keepStored(*d, key, old)
	default:
		p.report(Finding{
			Code: CodeFailedImage, Level: LevelRefuse, Key: d.Key, Accept: choice,
			Text:   d.Name() + ": " + cause + ", and the service has other changes too",
			Remedy: fmt.Sprintf("To make those changes with the running image, write `image: %s@sha256:%x`.", old.Image, old.ImageDigest),
		})
		return
	}

	p.KeptOut = append(p.KeptOut, d.Name())
	p.report(Finding{
		Code: CodeFailedImage, Key: d.Key,
		Text:   "warning: " + d.Name() + " keeps its image, because " + cause,
		Remedy: "To take that image anyway, add " + choice.Flag() + ".",
	})
}

// keepStored returns the stored definition in place of a file's. The file still says whether the workload runs, and how often.
func (p *planner) keepStored(d Desired, key string, old *workload.Spec) Desired {
	kept := Desired{
		Key: key, Spec: clone(old), Origin: FromCluster, Place: d.Place, IsInspected: true,
		Base: old.EnvironmentDigest, Launch: p.view.Workloads[key].Entries[0].Launch,
		Starts: d.Starts, Reruns: d.Reruns, Recreates: d.Recreates,
	}
	if d.Spec.EnvironmentDigest == old.EnvironmentDigest {
		kept.Launch = d.Launch // the view does not describe an environment that stays
	}

	kept.Spec.Replicas, kept.Spec.EveryCell, kept.Spec.Stop = d.Spec.Replicas, d.Spec.EveryCell, d.Spec.Stop
	return kept
}

// isLeftOverJob reports whether a definition would only repeat a job that a rollback has passed over, such as a failed migration.
func (p *planner) isLeftOverJob(d Desired, all []Desired) bool {
	_, old := p.storedFor(d)
	isAwaited := slices.ContainsFunc(all, func(other Desired) bool {
		return slices.ContainsFunc(other.Spec.DependsOn, func(on workload.Dependency) bool { return on.Name == d.Name() })
	})

	runsOnce := d.Spec.Job && d.Spec.Schedule == ""
	keepsImage := old != nil && old.ImageDigest == d.Spec.ImageDigest
	return runsOnce && !isAwaited && keepsImage
}

// settleMarks updates the marks that a step has inherited from the stored spec. It gives a workload its first marks only once all
// hosts can read them.
func (p *planner) settleMarks(st *Step) {
	old := p.replaced(st).latest()
	hasMarks := old != nil && !old.Marks.IsZero()
	if !hasMarks && (p.view.Status.Cell.Format < marksFormat || p.view.isUpgrading()) {
		st.Spec.Marks = workload.Marks{}
		return
	}

	marks := &st.Spec.Marks
	if st.ImageSource != workload.SourceUnknown {
		marks.Source = st.ImageSource
	}
	if old == nil || !workload.SameDefinition(old, st.Spec) {
		marks.DeadlineSeconds = st.DeadlineSeconds
	}

	for _, image := range st.FailedImages {
		marks.Add(image)
	}
	marks.Forget(st.imageDigests()...)

	// The marks must not keep a definition from being stored.
	const laterEdits = 16 // bytes that restart and stop may add
	for workload.EncodedSize(st.Spec)+laterEdits > workload.RegisterSizeMax && !marks.IsZero() {
		if len(marks.Failed) == 0 {
			*marks = workload.Marks{}
		} else {
			marks.Failed = marks.Failed[1:]
		}
	}
}
