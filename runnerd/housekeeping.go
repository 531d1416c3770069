package runnerd

import (
	"slices"

	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/image"
)

// housekeepingHost implements housekeeping.Host.
type housekeepingHost struct{ s *Supervisor }

func (h housekeepingHost) Post(call func()) { h.s.post(call) }

func (h housekeepingHost) Do(call func()) { h.s.do(call) }

func (h housekeepingHost) Go(work func()) { h.s.work.Go(work) }

func (h housekeepingHost) IsConnected() bool { return h.s.session != nil }

func (h housekeepingHost) Send(event *runnerpb.Event) bool {
	return h.IsConnected() && h.s.session.Send(event)
}

func (h housekeepingHost) Relist() { h.s.relist() }

func (h housekeepingHost) IsPinned(digest image.Digest) bool { return h.s.prefetch.Pinned(digest) }

func (h housekeepingHost) Unpin(digest image.Digest) { h.s.prefetch.Removed(digest) }

// Users returns the workload of each running or pending instance that uses an image or module.
func (h housekeepingHost) Users(digest image.Digest) (keys []string) {
	for _, i := range h.s.instances {
		hasImage := i.spec != nil && (i.spec.ImageDigest == digest || i.spec.ImageInRegistry() == digest)
		if i.phase != phaseDenied && hasImage {
			keys = append(keys, i.key)
		}
	}
	slices.Sort(keys)
	return keys
}
