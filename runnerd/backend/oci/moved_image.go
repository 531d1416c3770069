package oci

import (
	"context"
	"errors"
	"log/slog"

	"colloid.net/internal/workload"
	"colloid.net/runnerd/image"
)

// obtainImage calls pull for a spec's image, and returns the digest under which this host then has it.
//
// An image that a move has taken from Docker has a digest that no registry knows, so only other hosts can supply it. If none does,
// this host pulls the digest under which the registry has the same image. The operator has signed both digests.
func (b *Backend) obtainImage(ctx context.Context, spec *workload.Spec, pull func(digest [32]byte) error) ([32]byte, error) {
	own, inRegistry := spec.ImageDigest, spec.ImageInRegistry()
	if inRegistry == own {
		return own, pull(own)
	}

	// A host that has fallen back before needs no other host, and no registry, to start the container again.
	if !b.images.Has(ctx, own) && b.images.Has(ctx, inRegistry) {
		return inRegistry, pull(inRegistry)
	}

	failure := pull(own)
	if failure == nil || ctx.Err() != nil {
		return own, failure
	}

	slog.Info("no host has supplied a moved image, so it is pulled from its registry", "image", spec.Image, "error", failure)
	err := pull(inRegistry)
	if err == nil {
		return inRegistry, nil
	}

	// The result is final only if both are, because a host that has the image may return.
	text := "no host has supplied the image that came from Docker, and neither has its registry: " + err.Error()
	if errors.As(failure, new(*image.Refusal)) && errors.As(err, new(*image.Refusal)) {
		return own, &image.Refusal{Text: text}
	}
	return own, errors.New(text)
}
