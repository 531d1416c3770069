// Package housekeeping decides which images a host keeps.
//
// The [Cleaner] removes images and kept container files, by itself or at an operator's request. The [Copier] keeps copies of pushed
// images, which no registry has. meshd says which images the cluster needs, and the supervisor which ones this host uses.
package housekeeping

import (
	"colloid.net/internal/diskbudget"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/image"
)

// Host is the package's interface to the supervisor. Only Post and Do are called outside its loop.
type Host interface {
	Post(func()) // runs the function on the loop
	Do(func())   // like Post, but waits; neither runs the function once the supervisor has stopped
	Go(func())   // runs the function on a goroutine for which the supervisor waits when it closes

	IsConnected() bool         // to meshd
	Send(*runnerpb.Event) bool // reports whether meshd is connected and its ring had space
	Relist()                   // sends meshd the host's state again, with its alarms

	Users(image.Digest) []string // the sorted workload keys of the instances that need an image, one for each
	IsPinned(image.Digest) bool  // reports whether an image was prefetched, and is still wanted
	Unpin(image.Digest)
}

// isTight reports whether a disk is so full that caches give way.
func isTight(space image.Space) bool {
	return int64(space.Free) < diskbudget.Caches.Of(int64(space.Total))
}
