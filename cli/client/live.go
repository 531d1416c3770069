package client

import (
	"colloid.net/cli/client/paths"
	"colloid.net/cli/compose"
	"colloid.net/cli/filetree"
	"colloid.net/internal/livedir"
)

// keepLive keeps a project from taking a read-only directory that is live on this machine for the source of a copy.
func (a *App) keepLive(project *compose.Project) {
	directory := paths.ConfigDirectory(a.Variable)
	list, _ := livedir.Read(livedir.ListPath(directory)) // `up` reports a broken list

	project.KeepLive(func(source, volume, _ string) bool {
		d := list.WithVolume(volume)
		return d != nil && d.Path == filetree.ResolveNew(source)
	})
}
