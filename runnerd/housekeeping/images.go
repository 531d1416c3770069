package housekeeping

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/image"
	"colloid.net/runnerd/image/manifest"
)

// List returns the local images. Instances waiting to restart count as users, although they have no mounted root.
func (c *Cleaner) List(ctx context.Context) ([]image.Image, error) {
	list, err := c.images.List(ctx)
	c.host.Do(func() {
		for i := range list {
			list[i].Users = max(list[i].Users, len(c.host.Users(list[i].Digest)))
		}
	})

	slices.SortFunc(list, func(a, b image.Image) int { // by name, those without one last
		byName := cmp.Compare(len(b.References), len(a.References))
		if len(a.References) > 0 && len(b.References) > 0 {
			byName = strings.Compare(a.References[0], b.References[0])
		}
		return cmp.Or(byName, bytes.Compare(a.Digest[:], b.Digest[:]))
	})

	return list, err
}

// Limits of the wait for the last users of an image, which are stopping.
const (
	releaseTimeout  = 10 * time.Second
	releaseInterval = 100 * time.Millisecond
)

// awaitUnused waits for instances that are stopping to release an image. If a workload still has it, the error names that.
func (c *Cleaner) awaitUnused(ctx context.Context, i *image.Image) error {
	hasUsers := i.Users > 0
	for began := time.Now(); hasUsers; {
		var keys []string
		c.host.Do(func() { keys = slices.Compact(c.host.Users(i.Digest)) })
		if len(keys) > 0 {
			return errImageInUse(i.Digest, keys)
		}
		if time.Since(began) > releaseTimeout {
			return fmt.Errorf("image %s is in use here, by an instance that has not finished stopping: see `colloid ps`", i.Digest)
		}

		time.Sleep(releaseInterval)
		list, err := c.List(ctx)
		if err != nil {
			return err
		}
		hasUsers = slices.ContainsFunc(list, func(now image.Image) bool { return now.Digest == i.Digest && now.Users > 0 })
	}

	return nil
}

func errImageInUse(digest image.Digest, keys []string) error {
	who := strings.Join(keys[:min(len(keys), 3)], ", ")
	if len(keys) > 3 {
		who += fmt.Sprintf(" and %d more", len(keys)-3)
	}

	return fmt.Errorf("image %s is in use here, by %s: delete the workload, or have it run elsewhere", digest, who)
}

// Prune removes unused images, except prefetched ones, which would be pulled again.
func (c *Cleaner) Prune(ctx context.Context) (removed []image.Image, err error) {
	list, err := c.List(ctx)
	for _, i := range list {
		wasPrefetched := false
		c.host.Do(func() { wasPrefetched = c.host.IsPinned(i.Digest) })
		if i.Users > 0 || wasPrefetched || err != nil {
			continue
		}
		err = c.images.Remove(ctx, i.Digest)
		if err == nil {
			removed = append(removed, i)
		}
	}

	return removed, err
}

// Remove removes an image by digest, digest prefix or name. Removing one of several names only untags it.
func (c *Cleaner) Remove(ctx context.Context, what string) error {
	list, err := c.List(ctx)
	if err != nil {
		return err
	}

	digits := strings.TrimPrefix(what, "sha256:")
	var found []image.Image
	var names []string // names of the first match
	for _, i := range list {
		called := namesLike(i.References, what)
		matchesDigest := len(digits) >= digitsMin && strings.HasPrefix(i.Digest.Hex(), digits)
		if len(called) > 0 || matchesDigest {
			if len(found) == 0 {
				names = called
			}
			found = append(found, i)
		}
	}

	switch len(found) {
	case 0:
		if digest, err := manifest.ParseHex(digits); err == nil && backend.CanSwitchUser() { // an image with a corrupt record is not listed
			if err := c.images.Remove(ctx, digest); !errors.Is(err, image.ErrAbsent) {
				return err
			}
		}
		return fmt.Errorf("there is no image %.200q here: see `colloid images ls`", what)
	case 1:
		if len(names) > 0 && len(names) < len(found[0].References) {
			return c.images.Remove(ctx, found[0].Digest, names...)
		}
		if err := c.awaitUnused(ctx, &found[0]); err != nil {
			return err
		}

		err := c.images.Remove(ctx, found[0].Digest)
		if err == nil {
			c.host.Do(func() { c.host.Unpin(found[0].Digest) })
		}

		return err
	}

	return fmt.Errorf("%.200q matches %d images: specify a digest", what, len(found))
}

// namesLike returns the references that are equivalent to the given name.
func namesLike(references []string, what string) (names []string) {
	full, _, fullErr := image.Normalize(what)
	for _, reference := range references {
		normalized, _, err := image.Normalize(reference)
		equivalent := fullErr == nil && err == nil && normalized == full
		if reference == what || equivalent {
			names = append(names, reference)
		}
	}

	return names
}

// digitsMin is the minimum length of a digest prefix.
const digitsMin = 6
