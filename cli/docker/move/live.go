package move

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/docker/hostsetup"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
	"colloid.net/cli/live"
	"colloid.net/cli/plan"
)

// A move makes each path that has filled a volume live, or refuses. Otherwise a nightly archive would have the day of the move for ever.

var errUnlinked = errors.New("docker is not linked to Colloid, and could start a second copy of the project on the same files\n" +
	"  Let the move link docker, with --link-docker.")

// checkDirectories refuses the paths that cannot be live, and any others while the cluster has no backups.
func (m *Move) checkDirectories(ctx context.Context, s *client.Session, p *proposal) (refusals []accept.Refusal, err error) {
	sources := m.listedSources()
	all := live.Candidates(m.Project, plan.SpecsOf(p.change.Steps), sources)
	lacksLink := live.IsHost(s) && !m.LinkDocker && !movedlist.PlanLinks(m.app.Variable).AreInstalled()
	for i := range all {
		c := &all[i]
		at := slices.IndexFunc(sources, func(from movedlist.Source) bool { return from.Volume == c.Volume })

		switch {
		case at >= 0 && sources[at].Path != c.Path:
			c.Obstacle = fmt.Errorf("the Compose file mounts %s in its place\n  Use the file and the variables with which Docker runs the project.", c.Name)
			c.Name, c.Path = sources[at].Path, sources[at].Path
		case c.Obstacle == nil && lacksLink:
			c.Obstacle = errUnlinked
		}
	}

	m.directories, err = live.Examine(ctx, s, m.Project, all, live.AttachOptions{AssumesDockerGone: true})
	if err != nil {
		return nil, err
	}
	for _, c := range m.directories {
		if c.Obstacle != nil {
			refusals = append(refusals, c.Refusal())
		}
	}

	// Docker's containers may have been stopped since an earlier attempt, which has passed this check.
	if m.stage == stageUnmoved && !m.Attaches {
		refusals = append(refusals, live.CheckFirstAttach(ctx, s, m.directories)...)
	}
	return refusals, nil
}

// listedSources returns the sources as this host's list has them.
func (m *Move) listedSources() (sources []movedlist.Source) {
	for _, volume := range slices.Sorted(maps.Keys(m.survey.sources)) {
		from := m.survey.sources[volume]
		source := movedlist.Source{Volume: volume, Path: resolve(from.path)}
		if from.volume != "" && from.path == m.survey.docker.Volumes[from.volume].Mountpoint {
			source.DockerVolume = from.volume
		}

		source.IsStale = slices.ContainsFunc(m.directories, func(c live.Candidate) bool { return c.Volume == volume && c.Obstacle != nil })
		sources = append(sources, source)
	}
	return sources
}

// attachDirectories is the last step of a move. It can be repeated.
func (m *Move) attachDirectories(ctx context.Context) error {
	var failures, stale []string
	err := m.app.With(func(s *client.Session) error {
		lacking, err := live.Lacking(ctx, s, m.Project)
		if err != nil {
			return err
		}

		for _, c := range lacking {
			if c.IsAccepted {
				continue
			}

			// A bare kind in a script is about the directories that the plan has refused, and must not hide a later failure.
			err := live.Attach(ctx, s, m.Project, c, live.AttachOptions{})
			if err != nil && m.app.Accepted.Names(accept.StaleDirectory, c.Path) {
				stale = append(stale, c.Volume)
			} else if err != nil {
				refusal := accept.Refusal{Kind: accept.StaleDirectory, Object: c.Path, Cause: c.Name + " is not live, and has old data"}
				failures = append(failures, err.Error(), refusal.String())
			}
		}
		return ctx.Err()
	})

	switch {
	case err != nil:
		failures = append(failures, err.Error())
	case len(failures) == 0:
		return m.listAsStale(ctx, stale)
	}
	return &exit.Error{Code: exit.Failed, Lines: failures}
}

// recall ends a move on the host of its directories. The move is complete even if that fails, and need not be repeated.
func (m *Move) recall(ctx context.Context) error {
	return m.app.With(func(s *client.Session) error { return live.Recall(ctx, s, m.Project.Name) })
}

// listAsStale has status name the sources of some volumes.
func (m *Move) listAsStale(ctx context.Context, volumes []string) error {
	if len(volumes) == 0 {
		return nil
	}

	list, err := movedlist.Read(m.app.Variable)
	listed := list.Project(m.Project.Spelling)
	if listed == nil {
		return exit.Wrap("list the stale directories", err)
	}

	for i, source := range listed.Sources {
		listed.Sources[i].IsStale = source.IsStale || slices.Contains(volumes, source.Volume)
	}
	return hostsetup.Add(ctx, m.app, *listed)
}
