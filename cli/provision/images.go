package provision

import (
	"context"
	"errors"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/projects"
	"colloid.net/ipc/api"
)

// awaitImages waits until a second host has each image that was pushed or has come from Docker, and returns the last status. Until
// then, a service cannot fail over, even if its volume has a second copy.
func awaitImages(ctx context.Context, s *client.Session) (status *api.Status, err error) {
	progress := s.App.NewProgress("copying the images", copyTimeout)
	defer progress.Clear()

	err = s.Await(ctx, func() (bool, error) {
		status, err = s.Status()
		if err != nil {
			return false, err
		}

		pending := projects.ImagesOnOneHost(status)
		if len(pending) == 0 {
			return true, nil
		}

		var sum api.Fetch
		for _, image := range status.Images {
			sum.Work += image.Copying.Work // a host copies one image at a time, which may be that of an earlier release
			sum.Bytes += image.Copying.Bytes
			sum.Total += image.Copying.Total
		}

		s.App.TalkOnce("copying the images that only one host has; it is safe to interrupt this wait")
		progress.Advance(sum.Work)
		progress.Show(sum.Bytes, sum.Total)
		return false, progress.Err()
	})

	switch {
	case errors.Is(err, client.ErrTimeout):
		return nil, exit.Errorf(exit.Failed, "copying the image of %s has made no progress for %v, so that service may have no failover\n"+
			"  The hosts keep trying. Run `journalctl -u colloid-runnerd` on the host without the image to see why the copy fails.",
			client.NameOf(projects.ImagesOnOneHost(status)[0].Workloads[0]), copyTimeout)
	case err != nil:
		return nil, exit.Errorf(exit.Failed, "stopped waiting for the images: %w\n  `colloid status` names the services that have no failover yet.", err)
	}
	return status, nil
}
