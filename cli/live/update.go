package live

import (
	"context"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/volumes"
)

// LackingOnceLinked is like Lacking for a command that links docker first. It also finds a directory that has changed since its fill,
// because a script may have written there ever since the move.
func LackingOnceLinked(ctx context.Context, s *client.Session, project *compose.Project, force bool) ([]Candidate, error) {
	all, err := findLacking(ctx, s, project, AttachOptions{IsMoving: true})
	if err != nil || force {
		return all, err
	}

	for i, c := range all {
		if c.Obstacle != nil || !mayHaveOwnFiles(c.Path) {
			continue
		}

		r := request{Directory: c.Directory, Project: c.Project, Spelling: project.Spelling, OnlyChecks: true, IsMoving: true, Compares: true}
		r.Fingerprint, err = volumes.Fingerprint(ctx, s, c.Group, c.Volume)
		if err == nil {
			_, err = r.send(ctx, s.App)
		}
		all[i].Obstacle = err
	}
	return all, ctx.Err()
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
