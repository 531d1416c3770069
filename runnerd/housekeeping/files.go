package housekeeping

import (
	"time"

	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/image"
)

// deletedFilesGrace is how long the container files of a deleted workload stay, unless the disk is tight.
const deletedFilesGrace = 24 * time.Hour

// collectFiles removes the kept container files that no workload can use again.
func (c *Cleaner) collectFiles(space image.Space) {
	// meshd answers for their digests as it does for those of images.
	var owners []image.Image
	for _, digest := range c.kept.Prune() {
		owners = append(owners, image.Image{Digest: digest})
	}

	uses, err := c.ask(owners)
	if err != nil {
		return // the collection of images reports it
	}

	grace := deletedFilesGrace
	if isTight(space) {
		grace = 0
	}

	for i := range owners {
		c.kept.Expire(owners[i].Digest, uses[i] == runnerpb.ImageUse_IMAGE_UNUSED, grace)
	}
}
