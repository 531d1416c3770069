package runnerd

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"colloid.net/ipc/operator"
	"colloid.net/runnerd/image"
	"colloid.net/runnerd/image/manifest"
)

// pull fetches an image that host policy allows, and shows it. A digest in the reference pins the content.
func (o *operators) pull(ctx context.Context, reference string, progress func(image.Progress),
	show func([]image.Image, error) error,
) error {
	if err := o.checkImage(reference); err != nil {
		return err
	}
	if err := o.checkContainers(); err != nil {
		return err
	}

	var digest image.Digest
	if _, text, pinned := strings.Cut(reference, "@"); pinned {
		var err error
		digest, err = manifest.ParseDigest(text)
		if err != nil {
			return usageError{fmt.Errorf("invalid image reference %.200q: %w", reference, err)}
		}
	}

	pulled, err := o.supervisor.images.Pull(ctx, reference, digest, progress)
	if err != nil {
		return err
	}

	return show([]image.Image{pulled}, nil)
}

// remove removes or untags the image with a name or a digest prefix.
func (o *operators) remove(ctx context.Context, what string) error {
	if what == "" {
		return usageError{errors.New("specify an image name or digest prefix: see `colloid images ls`")}
	}
	return o.supervisor.cleaner.Remove(ctx, what)
}

func describeImage(i *image.Image) *operator.Image {
	return &operator.Image{Digest: i.Digest.String(), References: i.References, Size: i.Size, Created: i.Created,
		Architecture: i.Architecture, Loaded: i.Loaded, Instances: i.Users}
}

// throttle limits progress reports to a few per second.
func throttle(report func(image.Progress)) func(image.Progress) {
	var last time.Time
	return func(p image.Progress) {
		if now := time.Now(); now.Sub(last) >= progressEvery {
			last = now
			report(p)
		}
	}
}

const progressEvery = 250 * time.Millisecond
