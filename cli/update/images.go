package update

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/images"
	"colloid.net/cli/plan"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// Image is a workload whose tag has moved.
type Image struct {
	Workload  string `json:"workload"`
	Image     string `json:"image"`     // as in the workload's file
	Deployed  string `json:"deployed"`  // sha256:...
	Available string `json:"available"` // the digest that the tag has now
}

func (i Image) key(h *deploy.History) string { return deploy.KeyOf(h.Stored, i.Workload) }

// applyTo returns a spec with the new image.
func (i Image) applyTo(old *workload.Spec) *workload.Spec {
	spec := *old
	spec.ImageDigest, _ = client.ParseDigest(i.Available) // findImages has checked it
	return &spec
}

// findImages lists the new images that the project may get. failures has the tags that could not be checked.
func (r *run) findImages(ctx context.Context) (failures []string, err error) {
	if err := r.checkMarks(); err != nil {
		return nil, err
	}

	outdated, failures, err := images.FindOutdated(ctx, r.session, r.followsTag)
	if err != nil {
		return nil, err
	}

	for _, o := range outdated {
		image := Image{o.Workload, o.Image, o.Deployed, o.Available}
		if reason := r.whySkipped(image); reason != "" {
			r.app.Talk("%s keeps its image, because %s %s", image.Workload, image.Image, reason)
		} else {
			r.Images = append(r.Images, image)
		}
	}
	return failures, nil
}

func (r *run) followsTag(key string, spec *workload.Spec) bool {
	return r.history.Stored[key] != nil && spec.Marks.Source == workload.SourceTag
}

// checkMarks refuses a project that an earlier version has deployed. Its specs do not record whether the file names a tag or pins
// a digest, and an update must not replace a pinned digest.
func (r *run) checkMarks() error {
	for _, key := range r.keys() {
		if spec := r.history.Stored[key]; spec.Runtime == workload.RuntimeOCI && spec.Marks.Source == workload.SourceUnknown {
			return exit.Errorf(exit.Failed, "%s was deployed by an earlier version, which did not record whether its file follows a tag\n"+
				"  Once all hosts have this version, run `colloid up -d` beside the project's file. That restarts nothing.", client.NameOf(key))
		}
	}
	return nil
}

// keys returns the sorted keys of the project's workloads in production.
func (r *run) keys() []string { return slices.Sorted(maps.Keys(r.history.Stored)) }

// whySkipped says why a workload must not get the image that its tag has, or returns "".
func (r *run) whySkipped(image Image) string {
	key := image.key(r.history)
	digest, isValid := client.ParseDigest(image.Available)
	if !isValid {
		return "has an invalid digest"
	}
	if plan.AcceptsFailedImage(r.app.Accepted, image.Workload, r.Project) {
		return ""
	}

	remedy := "\n  To take that image anyway, add " + accept.Choice{Kind: accept.FailedImage, Object: image.Workload}.Flag() + "."
	switch mark := r.history.Stored[key].Marks.Find(digest); {
	case mark != nil && !mark.InRehearsal:
		return "was rolled back" + remedy
	case mark != nil && r.NoRehearsal:
		return "has failed a rehearsal" + remedy
	case r.hasReleased(image.Workload, digest): // the data may be too new for it
		return "is the image of an earlier release" + remedy
	}
	return ""
}

// hasReleased reports whether a release that the cluster keeps has given a workload an image.
func (r *run) hasReleased(name string, digest [32]byte) bool {
	return slices.ContainsFunc(r.history.Releases, func(release api.Release) bool {
		specs := deploy.SpecsOf(release)
		spec := specs[deploy.KeyOf(specs, name)]
		return spec != nil && (spec.ImageDigest == digest || spec.MovedImage.RegistryDigest == digest)
	})
}

func (r *run) printImages() {
	for _, image := range r.Images {
		r.app.Data("%s: %s %.19s -> %.19s", image.Workload, image.Image, image.Deployed, image.Available)
	}
}

// checkUpdate refuses an update that could not be judged, or could not be undone.
func (r *run) checkUpdate(ctx context.Context) error {
	if err := r.checkProject(); err != nil {
		return err
	}

	tags := images.NewTagResolver(r.session)
	for _, image := range r.Images {
		if err := r.checkImage(ctx, tags, image); err != nil {
			return err
		}
	}

	change, err := deploy.Propose(r.session, r.goalFor(r.Images, 0))
	if err != nil {
		return err
	}
	if err := change.Refusal(); err != nil {
		return err
	}
	if questions := change.At(plan.LevelAsk); len(questions) > 0 {
		return exit.Errorf(exit.Failed, "the update needs a decision: %s\n%s", questions[0].Text, byHand)
	}

	if r.NoRehearsal {
		return nil
	}
	_, err = r.planCopy()
	return err
}

// byHand is the remedy for an update that this command must not make.
const byHand = "  Update the project by hand, with `colloid up -d --pull always` beside its file."

// checkImage refuses an image that keeps its data elsewhere. A database would then start healthy and empty.
func (r *run) checkImage(ctx context.Context, tags *images.TagResolver, image Image) error {
	spec := r.history.Stored[image.key(r.history)]
	next, err := tags.Resolve(ctx, image.Image+"@"+image.Available)
	if err != nil {
		return exit.Errorf(exit.Failed, "%s: %s", image.Workload, exit.CauseOf(err))
	}
	old, err := tags.Inspect(ctx, image.Image+"@"+image.Deployed)
	if err != nil {
		return exit.Errorf(exit.Failed, "cannot read the present image of %s: %s\n%s", image.Workload, exit.CauseOf(err), byHand)
	}

	if before, after := slices.Sorted(slices.Values(old.Volumes)), slices.Sorted(slices.Values(next.Volumes)); !slices.Equal(before, after) {
		return exit.Errorf(exit.Failed, "the new image of %s declares the VOLUMEs [%s] in place of [%s], so it may not find its data\n%s",
			image.Workload, strings.Join(after, " "), strings.Join(before, " "), byHand)
	}

	for _, cell := range r.history.Status.Cells {
		fitsHost := spec.Architecture == "" || spec.Architecture == cell.Arch
		mayRunThere := cell.State != api.MemberGone && cell.Arch != "" && fitsHost
		if mayRunThere && len(next.Architectures) > 0 && !slices.Contains(next.Architectures, cell.Arch) {
			return exit.Errorf(exit.Failed, "the new image of %s is not available for %s\n%s", image.Workload, cell.Arch, byHand)
		}
	}
	return nil
}

// checkProject refuses a project or a cluster that is not at rest.
func (r *run) checkProject() error {
	status := r.history.Status
	refuse := func(format string, arguments ...any) error {
		return exit.Errorf(exit.Failed, "%s\n  See `%s`.", fmt.Sprintf(format, arguments...), cmdline.Format("colloid status %s", r.Project))
	}

	for _, cell := range status.Cells {
		if cell.State != api.MemberAlive && cell.State != api.MemberGone {
			return exit.Errorf(exit.Failed, "%s is not up\n  See `colloid cells`.", client.CellName(status, cell.ID))
		}
	}

	for _, w := range status.Workloads {
		if deploy.ProjectOf(w.Key, w.Project) != r.Project {
			continue
		}
		if problem := whyNotAtRest(&w, r.history.Stored[w.Key]); problem != "" {
			return refuse("%s %s", client.NameOf(w.Key), problem)
		}
	}
	if current := r.history.Current; current == nil || current.Outcome != api.ReleaseGood {
		return refuse("the current release of %s is not known to be good", r.Project)
	}

	for _, name := range r.history.VolumesOf(r.history.Stored) {
		if deploy.IsUsedOutside(status, plan.FindVolume(status, name), r.Project) {
			return exit.Errorf(exit.Failed, "another project uses the volume %s too\n%s", name, byHand)
		}
	}
	return nil
}

// whyNotAtRest says what keeps a workload from being updated, or returns "". spec is nil if it is in conflict.
func whyNotAtRest(w *api.WorkloadStatus, spec *workload.Spec) string {
	switch {
	case spec == nil || w.Restoring:
		return "is in conflict, or is being restored"
	case runsOnce(spec) && spec.Replicas == 0:
		return "has not run since a rollback, and needs `colloid up`"
	case w.Stopped:
		return "is stopped"
	case runsOnce(spec) && w.State != api.WorkloadEnded:
		return "has not completed"
	case !spec.Job && w.State != api.WorkloadOK && w.State != api.WorkloadEnded:
		return "is " + string(w.State)
	}
	return ""
}

func runsOnce(spec *workload.Spec) bool { return spec.Job && spec.Schedule == "" }

// goalFor returns the goal that gives production some images.
func (r *run) goalFor(all []Image, deadlineSeconds uint16) (goal plan.Goal) {
	for _, image := range all {
		key := image.key(r.history)
		d := storedDefinition(key, image.applyTo(r.history.Stored[key]))
		d.DeadlineSeconds = deadlineSeconds
		goal.Workloads = append(goal.Workloads, d)
	}
	return goal
}

// storedDefinition returns the definition for a spec whose secrets and files the cluster has.
func storedDefinition(key string, spec *workload.Spec) plan.Desired {
	return plan.Desired{Key: key, Spec: spec, Origin: plan.FromCluster, Base: spec.EnvironmentDigest, IsInspected: true}
}
