package assembly

import (
	"colloid.net/meshd/workloads"
	"colloid.net/meshd/workloads/pushed"
	"colloid.net/meshd/workloads/releases"
)

func (a *Assembly) registerReleases(images pushed.Config) {
	a.Releases = releases.New(a.Cell.Host(), a.Bodies, func() map[string]bool { return workloads.Projects(a.Orchestrator) })
	a.Releases.IsRestoring = a.Orchestrator.IsRestoring
	a.Orchestrator.SetGoodRelease(a.Releases.PreviousGood)
	a.Cell.Register(a.Releases.Registration())

	images.InUse = a.ImagesInUse
	images.Users = func(digest [32]byte) ([]string, bool) { return workloads.ImageUsers(a.Orchestrator, digest) }
	images.Gained = a.Orchestrator.RetryImage
	a.Images = pushed.New(a.Cell.Host(), images)
	a.Cell.Register(a.Images.Registration())
}

// ImagesInUse is like workloads.ImagesInUse, and includes the images of releases.
func (a *Assembly) ImagesInUse() (needed map[[32]byte]bool, known bool) {
	needed, known = workloads.ImagesInUse(a.Orchestrator)
	if known {
		a.Releases.AddImages(needed)
	}

	return needed, known
}
