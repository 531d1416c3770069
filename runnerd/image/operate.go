package image

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"colloid.net/runnerd/image/registry"
	"colloid.net/runnerd/image/store"
)

// Resolved is the result of resolving a tag.
type Resolved struct {
	Reference     string // fully qualified
	Digest        Digest
	Architectures []string // supported architectures
	Volumes       []string // paths of VOLUME instructions
	Loaded        bool     // it is an image that an operator loaded here
	Failure       error    // why the registry has not supplied the tag of such an image, or nil
}

// localHost is the registry name of images that an operator loads on each machine.
const localHost = "localhost"

// Resolve resolves a tag at its registry without storing anything. If the registry is unreachable or lacks the tag, it
// falls back to a loaded image of that name.
func (c *Client) Resolve(ctx context.Context, reference string) (Resolved, error) {
	return c.resolve(ctx, reference, registry.Job{})
}

// ResolveDigest is like Resolve, but may leave out the architectures and volumes. Registries do not count it as a pull, unless
// the reference has a digest, which the registry must then confirm.
func (c *Client) ResolveDigest(ctx context.Context, reference string) (Resolved, error) {
	return c.resolve(ctx, reference, registry.Job{DigestOnly: true})
}

func (c *Client) resolve(ctx context.Context, reference string, job registry.Job) (Resolved, error) {
	full, _, host, err := registry.Normalize(reference)
	if err != nil {
		return Resolved{}, &Refusal{fmt.Sprintf("invalid image reference %.200q: %v", reference, err)}
	}

	r := Resolved{Reference: full}
	if _, digest, isPinned := strings.Cut(reference, "@"); isPinned {
		if job.DigestOnly && host != localHost {
			return c.confirmDigest(ctx, r, digest)
		}
		return c.resolvePinned(ctx, r, digest)
	}
	if host == localHost {
		return c.resolveLoaded(ctx, r, &Refusal{fmt.Sprintf("no image %s was loaded here: see `colloid images ls`", full)})
	}

	job.Kind, job.Reference, job.Architecture = registry.JobResolve, full, architecture
	outcome, err := c.fetch(&job, noBlobs{}, &pull{turn: ctx})
	if err != nil {
		r.Failure = err
		return c.resolveLoaded(ctx, r, err)
	}

	r.Digest, r.Architectures = outcome.Digest, outcome.Architectures
	r.Volumes = outcome.Volumes
	return r, nil
}

// confirmDigest fails unless the reference's own repository has a digest. The store may have that image from anywhere.
func (c *Client) confirmDigest(ctx context.Context, r Resolved, digest string) (Resolved, error) {
	if err := r.Digest.UnmarshalText([]byte(digest)); err != nil {
		return r, &Refusal{err.Error()}
	}

	job := &registry.Job{Kind: registry.JobResolve, Reference: r.Reference, Digest: r.Digest, Architecture: architecture}
	_, err := c.fetch(job, noBlobs{}, &pull{turn: ctx})
	return r, err
}

// storeHeadStart is how long the store alone may try to describe an image, before the registry is asked.
const storeHeadStart = 3 * time.Second

// resolvePinned describes the image with a digest. It asks the registry if this host lacks the image, or its disk is slow.
func (c *Client) resolvePinned(ctx context.Context, r Resolved, digest string) (Resolved, error) {
	if err := r.Digest.UnmarshalText([]byte(digest)); err != nil {
		return r, &Refusal{err.Error()}
	}

	brief, cancel := context.WithTimeoutCause(ctx, storeHeadStart, errStoreHangs)
	defer cancel()

	stored, config, err := c.find(brief, r.Digest)
	isStoreSlow := errors.Is(err, errStoreHangs)
	if err == nil && stored.Digest != (Digest{}) {
		r.Volumes = config.Volumes
		return r, nil
	}

	job := &registry.Job{Kind: registry.JobResolve, Reference: r.Reference, Digest: r.Digest, Architecture: architecture}
	outcome, err := c.fetch(job, noBlobs{}, &pull{turn: ctx})
	r.Volumes = outcome.Volumes
	if err == nil || !isStoreSlow {
		return r, err
	}

	// No registry has an image that was pushed, so the store gets its full time.
	_, config, storeErr := c.find(ctx, r.Digest)
	if errors.Is(storeErr, store.ErrAbsent) {
		return r, err
	}

	r.Volumes = config.Volumes
	return r, storeErr
}

// ResolveModule returns the digest of the module at an http, https or oci URL. It stores nothing.
func (c *Client) ResolveModule(ctx context.Context, url string) (Digest, error) {
	outcome, err := c.fetch(&registry.Job{Kind: registry.JobResolve, Reference: url, SizeMax: ModuleSizeMax}, noBlobs{},
		&pull{turn: ctx})
	return outcome.Digest, err
}

// ResolveLoaded is like Resolve, but finds only images that an operator loaded and contacts no registry.
func (c *Client) ResolveLoaded(ctx context.Context, reference string) (Resolved, error) {
	full, _, _, err := registry.Normalize(reference)
	if err != nil {
		return Resolved{}, &Refusal{fmt.Sprintf("invalid image reference %.200q: %v", reference, err)}
	}
	return c.resolveLoaded(ctx, Resolved{Reference: full}, &Refusal{fmt.Sprintf("no image %s was loaded here", full)})
}

// resolveLoaded resolves a reference among the images that an operator loaded.
func (c *Client) resolveLoaded(ctx context.Context, r Resolved, otherwise error) (Resolved, error) {
	if os.Geteuid() != 0 {
		return r, otherwise
	}

	limited, cancel := context.WithTimeout(ctx, findTimeout)
	defer cancel()

	images, err := c.List(limited)
	if errors.Is(err, context.DeadlineExceeded) {
		return r, errStoreHangs
	}
	if err != nil {
		return r, otherwise
	}

	for _, image := range images {
		for _, known := range image.References {
			if name, _, _, err := registry.Normalize(known); err == nil && name == r.Reference && image.Loaded {
				r.Digest, r.Architectures, r.Loaded = image.Digest, []string{image.Architecture}, true
				if _, config, err := c.find(ctx, image.Digest); err == nil {
					r.Volumes = config.Volumes
				}
				return r, nil
			}
		}
	}

	return r, otherwise
}

// noBlobs is the granter for tag resolution. It refuses all blob requests.
type noBlobs struct{ noPeers }

func (noBlobs) blob(context.Context, Digest, int64) (*os.File, int64, error) {
	return nil, 0, fmt.Errorf("the image fetcher unexpectedly requested a blob while resolving a tag")
}

func (noBlobs) layers(context.Context, []registry.Layer) ([]bool, error) {
	return nil, fmt.Errorf("the image fetcher unexpectedly requested layers while resolving a tag")
}

func (noBlobs) progress(Progress) {}

// Pull is the interactive form of Ensure: it has no jitter, accepts a tag and returns the image.
func (c *Client) Pull(ctx context.Context, reference string, digest Digest, progress func(Progress)) (Image, error) {
	if digest == (Digest{}) {
		resolved, err := c.Resolve(ctx, reference)
		if err != nil {
			return Image{}, err
		}
		digest = resolved.Digest
	}

	if image, _, err := c.find(ctx, digest); err == nil {
		return image, nil
	}

	err := c.share(ctx, digest, false, progress, nil, func(ctx context.Context, p *pull) error {
		return c.pullImage(ctx, reference, digest, p)
	})
	if err != nil {
		return Image{}, err
	}

	image, _, err := c.find(ctx, digest)
	return image, err
}

// ErrAbsent is returned by Remove if the image does not exist.
var ErrAbsent = store.ErrAbsent

// IsModule reports whether file is a Wasm module or an executable rather than an image archive.
func IsModule(file *os.File) bool { return kindOf(file) != "" }

// Load imports the images of an archive, or a Wasm module, from an open file.
// prefixes, if any, limits the names below localhost/ that it may set.
func (c *Client) Load(ctx context.Context, file *os.File, progress func(Progress), prefixes ...string) (loaded []Image, err error) {
	err = c.WithSpace(ctx, func() error {
		loaded, err = c.load(ctx, file, progress, prefixes)
		return err
	})
	return loaded, err
}

func (c *Client) load(ctx context.Context, file *os.File, progress func(Progress), prefixes []string) ([]Image, error) {
	if IsModule(file) {
		digest, err := c.keepLoaded(file, Digest{})
		if err != nil {
			return nil, err
		}

		info, err := file.Stat()
		if err != nil {
			return nil, err
		}

		return []Image{{Digest: digest, Size: info.Size(), Architecture: kindOf(file), Loaded: true}}, nil
	}

	return c.images(ctx, store.Request{Operation: store.OperationLoad, Architecture: architecture, Prefixes: prefixes}, file, progress)
}

// Normalize fully qualifies an image reference. repository is the result without the tag.
func Normalize(reference string) (full, repository string, err error) {
	full, repository, _, err = registry.Normalize(reference)
	return full, repository, err
}
