package runnerd

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/safepath"
	"colloid.net/ipc/operator"
	"colloid.net/runnerd/backend"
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

// list returns the local images. Instances waiting to restart count as users, although they have no mounted root.
func (o *operators) list(ctx context.Context) ([]image.Image, error) {
	list, err := o.supervisor.images.List(ctx)
	o.supervisor.do(func() {
		for i := range list {
			list[i].Users = max(list[i].Users, len(o.supervisor.instancesOf(list[i].Digest)))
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

// instancesOf returns the workload of each running or pending instance that uses an image or module.
func (s *Supervisor) instancesOf(digest image.Digest) (keys []string) {
	for _, i := range s.instances {
		if i.phase != phaseDenied && i.spec != nil && i.spec.ImageDigest == digest {
			keys = append(keys, i.key)
		}
	}
	slices.Sort(keys)
	return keys
}

// Limits of the wait for the last users of an image, which are stopping.
const (
	releaseTimeout  = 10 * time.Second
	releaseInterval = 100 * time.Millisecond
)

// awaitUnused waits for instances that are stopping to release an image. If a workload still has it, the error names that.
func (o *operators) awaitUnused(ctx context.Context, i *image.Image) error {
	hasUsers := i.Users > 0
	for began := time.Now(); hasUsers; {
		var keys []string
		o.supervisor.do(func() { keys = slices.Compact(o.supervisor.instancesOf(i.Digest)) })
		if len(keys) > 0 {
			return errImageInUse(i.Digest, keys)
		}
		if time.Since(began) > releaseTimeout {
			return fmt.Errorf("image %s is in use here, by an instance that has not finished stopping: see `colloid ps`", i.Digest)
		}

		time.Sleep(releaseInterval)
		list, err := o.list(ctx)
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

// prune removes unused images, except prefetched ones, which would be pulled again.
func (o *operators) prune(ctx context.Context) (removed []image.Image, err error) {
	list, err := o.list(ctx)
	for _, i := range list {
		wasPrefetched := false
		o.supervisor.do(func() { wasPrefetched = o.supervisor.prefetch.Pinned(i.Digest) })
		if i.Users > 0 || wasPrefetched || err != nil {
			continue
		}
		err = o.supervisor.images.Remove(ctx, i.Digest)
		if err == nil {
			removed = append(removed, i)
		}
	}

	return removed, err
}

// remove removes an image by digest, digest prefix or name. Removing one of several names only untags it.
func (o *operators) remove(ctx context.Context, what string) error {
	if what == "" {
		return usageError{errors.New("specify an image name or digest prefix: see `colloid images ls`")}
	}

	list, err := o.list(ctx)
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
			if err := o.supervisor.images.Remove(ctx, digest); !errors.Is(err, image.ErrAbsent) {
				return err
			}
		}
		return fmt.Errorf("there is no image %.200q here: see `colloid images ls`", what)
	case 1:
		if len(names) > 0 && len(names) < len(found[0].References) {
			return o.supervisor.images.Remove(ctx, found[0].Digest, names...)
		}
		if err := o.awaitUnused(ctx, &found[0]); err != nil {
			return err
		}

		err := o.supervisor.images.Remove(ctx, found[0].Digest)
		if err == nil {
			o.supervisor.do(func() { o.supervisor.prefetch.Removed(found[0].Digest) })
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

// openImages creates the image client, which follows policy changes.
func (s *Supervisor) openImages() error {
	client, err := image.Open(image.Options{
		Directory: filepath.Join(s.options.Directory, "images"), Credentials: s.options.Credentials,
		Owners: s.options.Owners, Hosts: s.registryHosts, Command: s.options.ImagesCommand,
		Peers: peers{s}, Share: s.sharing,
	})
	s.images = client
	return err
}

// certificatesMax limits the size of a CA file, because all of them must fit in one message to the fetcher.
const certificatesMax = 16 << 10

// registryHosts returns the per-registry policy. It must not run on the supervisor goroutine.
func (s *Supervisor) registryHosts() []image.Host {
	var hosts []image.Host
	var files []string
	s.do(func() {
		for _, r := range s.policy.Registries {
			hosts = append(hosts, image.Host{Name: r.Host, HTTP: r.HTTP, Private: r.Private})
			files = append(files, r.CA)
		}
	})

	for i, path := range files {
		if path == "" {
			continue
		}

		text, err := readTrusted(s.options.Owners, path, certificatesMax)
		if err != nil {
			slog.Warn("cannot configure registry", "registry", hosts[i].Name, "error", err)
			text = []byte("none") // fail closed rather than use the system's certificates
		}

		hosts[i].CA = text
	}

	return hosts
}

// readTrusted reads a file of at most limit bytes that only owners can have changed.
func readTrusted(owners safepath.Users, path string, limit int) ([]byte, error) {
	file, _, err := owners.OpenFile(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	text := make([]byte, limit+1)
	n, err := file.ReadAt(text, 0)
	if n > limit {
		return nil, fmt.Errorf("%s has more than %d bytes", path, limit)
	}
	if n == 0 {
		return nil, err
	}

	return text[:n], nil
}
