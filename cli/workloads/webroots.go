package workloads

import (
	"context"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/docker/move"
)

// makeWebrootsLive gives a project that is about to move from Docker a volume for each of its webroots.
func (f *upFlags) makeWebrootsLive(ctx context.Context, a *client.App, project *compose.Project) error {
	getsOtherData := f.files.awaitImport || f.files.copiesProject
	leavesDocker := f.files.imports.StartEmpty || f.files.selfContained || getsOtherData
	if leavesDocker || !project.MountsReadOnlyDirectory() {
		return nil
	}

	return a.With(func(s *client.Session) error {
		if move.IsExpected(ctx, s, project, len(f.move.projects) > 0) {
			f.move.webroots = append(f.move.webroots, move.MakeWebrootsLive(ctx, a, project)...)
		}
		return nil
	})
}
