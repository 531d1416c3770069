package deploy

import (
	"context"
	"maps"
	"slices"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/plan"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/operator"
)

// copyTimeout is how long a command waits for the second copy of a pushed image while no copy advances.
const copyTimeout = time.Minute

// noteApplied adds the workloads to this machine's records of the pushed images that they now have, and consumes the
// records of pull and build.
func noteApplied(a *client.App, steps []*plan.Step) {
	for _, st := range steps {
		if st.Spec.Runtime != workload.RuntimeOCI {
			continue
		}

		next := a.NextImage(st.Name(), st.Spec.Image)
		if found := next.Load(); found != nil && found.Replaces != client.ImageDigest(st.Spec) {
			next.Forget()
		}

		record := a.PushedImages().Find(st.Spec.Image)
		if record == nil {
			continue
		}

		hasImage, hadImage := record.Digest == client.ImageDigest(st.Spec), slices.Contains(record.Applied, st.Key)
		if hadImage && !hasImage && record.FollowsRegistry() {
			a.PushedImages().Forget(st.Spec.Image) // it would bring the old image back in a new service
		}
		if hadImage || !hasImage {
			continue
		}

		record.Applied = append(record.Applied, st.Key)
		if err := a.PushedImages().Save(st.Spec.Image, record); err != nil {
			a.Talk("warning: cannot record that %s was applied: %v", st.Spec.Image, err)
		}
	}
}

// awaitCopies waits until two cells have each pushed image of the changed workloads, and warns if they do not.
func awaitCopies(ctx context.Context, s *client.Session, status *api.Status, steps []*plan.Step) {
	members := slices.DeleteFunc(slices.Clone(status.Cells), func(c api.CellInfo) bool { return c.State == api.MemberGone })
	if len(members) < 2 {
		return
	}

	pending := pushedImages(ctx, s.App, status, steps)
	if len(pending) == 0 {
		return
	}

	progress := s.App.NewProgress("copying images to a second host", copyTimeout)
	defer progress.Clear()

	// However the wait ends, the warnings below name the images that are at risk.
	_ = s.Await(ctx, func() (bool, error) {
		status, err := s.Status()
		if err != nil {
			return false, err
		}

		var sum api.Fetch
		for _, image := range status.Images {
			if len(image.Cells) >= 2 {
				delete(pending, image.Digest)
			}

			sum.Work += image.Copying.Work // a cell copies one image at a time
			if pending[image.Digest] != "" {
				sum.Bytes += image.Copying.Bytes
				sum.Total += image.Copying.Total
			}
		}
		progress.Advance(sum.Work)
		progress.Show(sum.Bytes, sum.Total)

		canCopy := slices.ContainsFunc(status.Cells, func(c api.CellInfo) bool {
			takesWork := c.State == api.MemberAlive && !c.Drained
			return !c.Self && takesWork && len(c.Runtimes) > 0
		})
		return len(pending) == 0 || !canCopy, progress.Err()
	})

	for _, name := range slices.Sorted(maps.Values(pending)) {
		s.App.Talk("warning: only one host has a copy of %s so far, so the image is lost if that host fails", name)
	}
}

// pushedImages returns the names of the changed workloads' images that no registry has, by digest.
func pushedImages(ctx context.Context, a *client.App, status *api.Status, steps []*plan.Step) map[string]string {
	pushed, unknown := map[string]string{}, map[string]string{}
	for _, st := range steps {
		if st.Result == plan.Unchanged || st.Spec.ImageDigest == [32]byte{} {
			continue
		}

		digest := client.ImageDigest(st.Spec)
		if st.IsPushed || slices.ContainsFunc(status.Images, func(i api.PushedImage) bool { return i.Digest == digest }) {
			pushed[digest] = st.Spec.Image
		} else {
			unknown[digest] = st.Spec.Image
		}
	}
	if len(unknown) == 0 {
		return pushed
	}

	// A file can name a loaded image by its digest.
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()

	question := operator.Request{Operation: operator.OperationMissing, Blobs: slices.Collect(maps.Keys(unknown))}
	err := client.AskRunnerd(ctx, a, question, nil, func(r operator.Reply) {
		for _, digest := range r.Missing {
			delete(unknown, digest)
		}
	})
	if err == nil {
		maps.Copy(pushed, unknown)
	}

	return pushed
}
