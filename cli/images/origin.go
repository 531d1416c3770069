package images

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math"
	"net/url"
	"slices"
	"strings"
	"time"

	reference "github.com/google/go-containerregistry/pkg/name"

	"colloid.net/cli/client"
	"colloid.net/cli/images/builder"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload/syntax"
	"colloid.net/ipc/operator"
)

// registryTimeout bounds the search for a pushed image in its registry, because a push also has to work offline.
const registryTimeout = 30 * time.Second

// Examine saves an image, and calls look with its contents.
func Examine(ctx context.Context, a *client.App, store Store, image string, look func(builder.Contents)) error {
	saved, remove, err := spool(a, func(to io.Writer) error { return store.Save(ctx, image, to) })
	if err != nil {
		return err
	}
	defer remove()

	contents, err := builder.ReadContents(io.NewSectionReader(saved, 0, math.MaxInt64))
	if err != nil {
		return fmt.Errorf("read the image %s: %w", image, err)
	}

	look(contents)
	return nil
}

// DigestsIn returns the digests of those references of the form REPOSITORY@DIGEST that have the repository of a name.
func DigestsIn(references []string, name string) (digests []string) {
	for _, recorded := range references {
		origin, digest, _ := strings.Cut(recorded, "@")
		if client.ShortImageName(repositoryOf(origin)) == client.ShortImageName(repositoryOf(name)) {
			digests = append(digests, digest)
		}
	}
	return digests
}

// repositoryOf removes the tag from an image's name.
func repositoryOf(name string) string {
	repository, _, _ := strings.CutLast(client.WithTag(name), ":")
	return repository
}

// splitName returns the registry and the repository of an image's name, as Docker completes them. Both are "" for an invalid name.
func splitName(name string) (registry, repository string) {
	parsed, err := reference.NewRepository(repositoryOf(name))
	if err != nil {
		return "", ""
	}
	if parsed.RegistryStr() == reference.DefaultRegistry {
		return "docker.io", parsed.RepositoryStr()
	}
	return parsed.RegistryStr(), parsed.RepositoryStr()
}

// CameFromRegistry reports whether containerd's store has got a saved image from the repository of a name.
func CameFromRegistry(contents builder.Contents, name string) bool {
	registry, repository := splitName(name)
	return contents.CameFrom((&url.URL{Host: registry}).Hostname(), repository)
}

// trace adds to a record the digests that a store has for the image in the repository of a name. It asks no registry, because
// one that has dropped a digest, or that refuses this host, would make a pulled image look like one that was built here.
func trace(record *client.PushedImage, store Store, references []string, contents builder.Contents, name string) {
	if strings.HasPrefix(name, "localhost/") {
		return
	}
	if CameFromRegistry(contents, name) {
		record.RegistryDigests = []string{contents.Root}
		return
	}

	// Only Docker's classic store never lists a digest for an image that no registry has seen.
	for _, digest := range DigestsIn(references, name) {
		if store.String() == "docker" && digest != contents.Root {
			record.RegistryDigests = append(record.RegistryDigests, digest)
		} else {
			record.UnconfirmedDigests = append(record.UnconfirmedDigests, digest)
		}
	}
}

// Confirm asks the repository of a name for the unconfirmed digests of its record. Those without an answer stay unconfirmed.
func (t *TagResolver) Confirm(ctx context.Context, name string, record *client.PushedImage) {
	ctx, cancel := context.WithTimeout(ctx, registryTimeout)
	defer cancel()

	record.UnconfirmedDigests = slices.DeleteFunc(record.UnconfirmedDigests, func(digest string) bool {
		_, err := t.Current(ctx, repositoryOf(name)+"@"+digest)
		if err == nil {
			record.RegistryDigests = append(record.RegistryDigests, digest)
		}
		return err == nil || operator.CauseOf(err) == operator.CauseAbsent
	})
}

// Retrace asks this machine's Docker for the origin of an image whose record is from an earlier version. That version stored no
// digest if it could not ask the registry. Retrace leaves the record as it is, unless Docker still has that image under the name.
func Retrace(ctx context.Context, a *client.App, name string, record *client.PushedImage) {
	const docker builder.Builder = "docker"
	references, err := docker.Digests(ctx, client.WithTag(name))
	if err != nil {
		return
	}

	saved, remove, err := spool(a, func(to io.Writer) error { return docker.Save(ctx, client.WithTag(name), to) })
	if err != nil {
		return
	}
	defer remove()

	image, err := builder.ReadArchive(io.NewSectionReader(saved, 0, math.MaxInt64))
	if err == nil && image.Manifest().Digest == record.Digest {
		trace(record, docker, references, image.Contents, name)
		record.Origin = client.OriginRetraced
	}
}

// RemedyFor returns the indented lines that tell how the hosts can get at the registry of an image, or "" if the error has them.
func RemedyFor(name string, cause operator.Cause) string {
	registry, _ := splitName(name)
	policy := func(option string) string {
		return cmdline.Format("colloid cluster policy add runnerd %s", "registry "+syntax.Quote(registry)+" { "+option+" }")
	}

	switch cause {
	case operator.CauseLogin:
		return "\n  Colloid does not use Docker's logins. Run `" + cmdline.Format("colloid images login %s --username NAME", registry) + "`." +
			"\n  Every project of the cluster can use that login, so give it a read-only token that does not expire."
	case operator.CauseCertificate:
		return "\n  To trust the registry's authority, copy its certificate to each host, and run `" + policy("ca /etc/colloid/registry.pem") + "`."
	case operator.CausePlainHTTP:
		return "\n  To allow plain HTTP for the registry, run `" + policy("http true") + "`."
	}
	return ""
}

// RegistryFailure says why a host has offered a loaded image in place of the registry's image of a name, with a remedy.
func RegistryFailure(name string, loaded *operator.Resolved) string {
	return cmp.Or(loaded.Failure, "its registry has not supplied it") + RemedyFor(name, loaded.Cause)
}

// RegistryOf returns the registry in the name of an image. Docker Hub is docker.io.
func RegistryOf(name string) string {
	registry, _ := splitName(name)
	return registry
}
