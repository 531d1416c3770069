package live

import (
	"context"
	"slices"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
	"colloid.net/cli/volumes"
)

// LackingOnceLinked is like Lacking for a command that links docker first. It also finds a directory that has changed since its fill,
// because a script may have written there ever since the move.
func LackingOnceLinked(ctx context.Context, s *client.Session, project *compose.Project, force bool) ([]Candidate, error) {
	all, err := findLacking(ctx, s, project, AttachOptions{AssumesDockerGone: true})
	if err != nil || force {
		return all, err
	}

	for i, c := range all {
		if c.Obstacle != nil || !mayHaveOwnFiles(c.Path) {
			continue
		}

		r := request{Directory: c.Directory, Project: c.Project, Spelling: project.Spelling, OnlyChecks: true, AssumesDockerGone: true, Compares: true}
		r.Fingerprint, err = volumes.Fingerprint(ctx, s, c.Group, c.Volume)
		if err == nil {
			_, err = r.send(ctx, s.App)
		}
		all[i].Obstacle = err
	}
	return all, ctx.Err()
}

// GroupsToRemount returns the groups of some examined candidates whose mount is from before an upgrade, and could not show them.
func GroupsToRemount(all []Candidate) (groups []string) {
	for _, c := range all {
		if c.hasOldHolder && c.Obstacle == nil && !slices.Contains(groups, c.Group) {
			groups = append(groups, c.Group)
		}
	}
	return groups
}

// unmountWait is how long an owner may keep a volume mounted that nothing uses.
const unmountWait = 2 * time.Minute

// Unmount waits until the mounts of the GroupsToRemount have ended. Their workloads must be stopped. A live directory would keep
// its group mounted, so it is missing from here until the caller attaches the candidates.
func Unmount(ctx context.Context, s *client.Session, project *compose.Project, all []Candidate) error {
	all = slices.DeleteFunc(slices.Clone(all), func(c Candidate) bool { return c.Obstacle != nil })
	groups := GroupsToRemount(all)
	for _, c := range all {
		if !slices.Contains(groups, c.Group) || !IsAttached(s.App, c.Path, c.Volume) {
			continue
		}
		if _, err := (request{Directory: c.Directory, Detaches: true, NoData: true}).send(ctx, s.App); err != nil {
			return exit.Wrap("detach "+c.Name, err)
		}
	}

	for _, c := range all {
		if !c.hasOldHolder {
			continue
		}

		r := request{Directory: c.Directory, Project: c.Project, Spelling: project.Spelling, OnlyChecks: true, AssumesDockerGone: true}
		err := s.Await(ctx, client.Within(unmountWait, func() (bool, error) {
			found, err := r.send(ctx, s.App)
			return !found.HasOldHolder, err
		}))
		if err != nil {
			return exit.Wrap("wait for the end of the old mount of "+c.Group, err)
		}
	}
	return nil
}

// Sources returns the paths of a deployed project's volumes for this host's list. Those that are not live count as stale.
func Sources(ctx context.Context, s *client.Session, project *compose.Project) (sources []movedlist.Source, _ error) {
	all, err := deployedCandidates(ctx, s, project)
	if err != nil {
		return nil, err
	}

	for _, c := range slices.DeleteFunc(all, func(c Candidate) bool { return isMissing(c.Path) }) {
		isStale := !IsAttached(s.App, c.Path, c.Volume)
		sources = append(sources, movedlist.Source{Volume: c.Volume, Path: c.Path, DockerVolume: c.DockerVolume, IsStale: isStale})
	}
	return sources, nil
}
