package workloads

import (
	"context"
	"errors"
	"os"
	"slices"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// automaticUp is an `up` that systemd has called by itself, as at a boot. This host's files may be older than what runs, because
// someone has deployed from another machine, or has rolled back. Nobody has asked to undo that.
type automaticUp struct {
	flags    upFlags
	app      *client.App
	project  *compose.Project
	stored   map[string]*workload.Spec // the project's workloads, by key
	releases []api.Release
}

// errNothingNewer ends the deploy of an automatic `up` before it has changed anything.
var errNothingNewer = errors.New("nothing is newer than the last release")

// runAutomatic deploys what is newer than the project's last release, and starts what is stopped.
func (f *upFlags) runAutomatic(ctx context.Context, a *client.App) (err error) {
	u := &automaticUp{flags: *f, app: a}
	u.flags.detach, u.flags.recreate, u.flags.recreateDependencies, u.flags.renew = true, false, false, false

	files := f.files // loading changes it, and a deploy loads the project again
	u.project, err = files.needProject(a)
	if err != nil {
		return err
	}

	began := time.Now()
	limited, cancel := context.WithDeadline(ctx, a.AutomaticUntil)
	defer cancel()

	err = u.run(limited)
	if err != nil && limited.Err() != nil && ctx.Err() == nil {
		return exit.Errorf(exit.Failed, "%s is not running yet, and Colloid goes on starting it\n  See `colloid status`.", u.project.Name)
	}
	if err != nil || f.detach || !f.Wait.LikeCompose {
		return err
	}

	f.logs.Names = u.selected()
	return f.logs.Attach(ctx, a, began)
}

func (u *automaticUp) run(ctx context.Context) error {
	if err := u.app.With(u.read); err != nil {
		return err
	}
	for _, spec := range u.stored {
		if spec.IsBeingRestored() {
			return exit.Errorf(exit.Failed, "%s", cmdline.BeingHeld(u.project.Spelling, spec.IsBeingMoved()))
		}
	}

	failure := u.deploy(ctx)
	switch {
	case failure == nil:
		return nil
	case errors.Is(failure, errNothingNewer):
		failure = nil
		u.app.Talk("%s keeps its release, because systemd has called this up while the host or Docker starts\n"+
			"  Such an up deploys only files and images that are newer than the last up or rollback.", u.project.Name)
	}

	err := u.app.With(func(s *client.Session) error { return u.start(ctx, s) })
	switch {
	case failure == nil:
		return err
	case err != nil:
		return exit.WithLine(failure, "cannot start the previous release either: "+err.Error())
	}
	return failure
}

func (u *automaticUp) read(s *client.Session) error {
	registers, err := s.ReadAll()
	if err != nil {
		return err
	}

	specs := registers.Specs()
	u.stored = map[string]*workload.Spec{}
	for _, key := range keysOfProject(specs, u.project.Name) {
		u.stored[key] = specs[key]
	}

	u.releases, err = s.Releases(u.project.Name)
	return err
}

// deploy runs an ordinary `up`, or returns errNothingNewer.
func (u *automaticUp) deploy(ctx context.Context) error {
	f := u.flags
	switch {
	case u.hasNewerFiles():
	case u.mayHaveNewerImages():
		f.build.always, f.build.never, f.removeOrphans = false, true, false
		f.admit = u.admitOnlyImages
	default:
		return errNothingNewer
	}
	return f.run(ctx, u.app)
}

func (u *automaticUp) hasNewerFiles() bool {
	if len(u.releases) == 0 {
		return len(u.stored) == 0
	}

	last := slices.MaxFunc(u.releases, func(a, b api.Release) int { return a.Time.Compare(b.Time) }).Time
	return slices.ContainsFunc(u.project.DefiningFiles(), func(path string) bool {
		info, err := os.Stat(path)

		// A time in the future would be newer than every rollback.
		return err == nil && info.ModTime().After(last) && !info.ModTime().After(time.Now())
	})
}

func (u *automaticUp) mayHaveNewerImages() bool {
	return slices.ContainsFunc(u.selected(), func(key string) bool {
		name := client.NameOf(key)
		return u.flags.files.pull || u.project.AlwaysPulls(name) || u.app.NextImage(name, u.stored[key].Image).Load() != nil
	})
}

// admitOnlyImages returns errNothingNewer unless a goal changes images, and nothing else. An image is no longer new once a release
// has had it, however recently it has been pulled again.
func (u *automaticUp) admitOnlyImages(s *client.Session, goal plan.Goal) error {
	change, err := deploy.Propose(s, goal)
	if err != nil {
		return err
	}

	verdict := errNothingNewer
	for _, st := range change.Steps {
		old := u.stored[st.Key]
		switch {
		case old == nil || !differsOnlyInImage(st.Spec, old):
			return errNothingNewer
		case st.Spec.ImageDigest == old.ImageDigest:
		case u.hasReleased(st.Key, st.Spec):
			return errNothingNewer
		default:
			verdict = nil
		}
	}
	return verdict
}

func differsOnlyInImage(spec, old *workload.Spec) bool {
	other := *spec
	other.ImageDigest, other.Architecture, other.ImageVolumes, other.MovedImage = old.ImageDigest, old.Architecture, old.ImageVolumes, old.MovedImage
	return workload.SameDefinition(&other, old) && max(spec.Replicas, spec.StoppedReplicas) == max(old.Replicas, old.StoppedReplicas)
}

// hasReleased reports whether a release has given a workload the image of a spec.
func (u *automaticUp) hasReleased(key string, spec *workload.Spec) bool {
	return slices.ContainsFunc(u.releases, func(release api.Release) bool {
		released := deploy.SpecsOf(release)[key]
		return released != nil && released.ImageDigest == spec.ImageDigest
	})
}

// selected returns the keys of the deployed services that the command names.
func (u *automaticUp) selected() []string {
	return u.flags.namedKeys(u.stored, u.project)
}

// start starts the stopped services as they are stored. It waits for the others too, because further units may be ordered after
// this one.
func (u *automaticUp) start(ctx context.Context, s *client.Session) error {
	if err := u.read(s); err != nil {
		return err
	}
	if len(u.stored) == 0 {
		return client.NotDeployed(u.project.Name)
	}

	keys := u.selected()
	if !u.flags.files.noDependencies {
		keys = withStoppedDependencies(s.App, u.stored, keys, nil)
	}

	var goal plan.Goal
	for _, key := range keys {
		goal.Edits = append(goal.Edits, startAsStored(key, u.stored[key])...)
	}

	_, err := deploy.Commit(ctx, s, goal, deploy.Flags{Wait: u.flags.Wait})
	return err
}
