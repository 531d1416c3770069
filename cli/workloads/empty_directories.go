package workloads

import (
	"context"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/docker/move"
)

// makeEmptyDirectoriesLive gives a project that is about to move from Docker a volume for each read-only directory without files.
func (f *upFlags) makeEmptyDirectoriesLive(ctx context.Context, a *client.App, project *compose.Project) error {
	empty := project.EmptyDirectories()
	getsOtherData := f.files.awaitImport || f.files.copiesProject
	leavesDocker := f.files.imports.StartEmpty || f.files.selfContained || getsOtherData
	if len(empty) == 0 || leavesDocker {
		return nil
	}

	return a.With(func(s *client.Session) error {
		if move.IsExpected(ctx, s, project, len(f.move.projects) > 0) {
			project.MakeLive(empty)
		}
		return nil
	})
}
