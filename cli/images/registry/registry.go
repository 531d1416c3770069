// Package registry resolves image tags on the operator's machine, so that no host chooses the digest that is signed.
package registry

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"colloid.net/ipc/operator"
)

const (
	// timeout is how long this machine tries to resolve a tag before it leaves that to the hosts.
	timeout = 10 * time.Second
	// documentMax limits a manifest or the configuration of an image, in bytes.
	documentMax = 4 << 20
)

// Client asks registries with the credentials of "docker login". Its zero value is ready to use.
type Client struct {
	transport http.RoundTripper // nil for the default
	timedOut  []string          // registries that are not asked again
}

// RoundTrip refuses plain HTTP, to which the library falls back for private addresses.
func (c *Client) RoundTrip(request *http.Request) (*http.Response, error) {
	if request.URL.Scheme != "https" {
		return nil, errors.New("plain HTTP is not trusted")
	}

	response, err := cmp.Or(c.transport, http.DefaultTransport).RoundTrip(request)
	if err == nil {
		response.Body = http.MaxBytesReader(nil, response.Body, documentMax)
	}
	return response, err
}

// Resolve returns the image that a tag names. It refuses the URL of a module, and a registry on this machine itself.
func (c *Client) Resolve(ctx context.Context, reference string) (*operator.Resolved, error) {
	return c.ask(ctx, reference, func(tag name.Tag, options []remote.Option) (*operator.Resolved, error) {
		document, err := remote.Get(tag, options...)
		if err != nil {
			return nil, err
		}

		resolved := &operator.Resolved{Reference: tag.Name(), Digest: document.Digest.String()}
		return resolved, inspectImage(document, resolved)
	})
}

// ResolveDigest is like Resolve, but leaves out the architectures and volumes. Registries do not count it as a pull.
func (c *Client) ResolveDigest(ctx context.Context, reference string) (*operator.Resolved, error) {
	return c.ask(ctx, reference, func(tag name.Tag, options []remote.Option) (*operator.Resolved, error) {
		if head, err := remote.Head(tag, options...); err == nil {
			return &operator.Resolved{Reference: tag.Name(), Digest: head.Digest.String()}, nil
		}

		// Some registries and caches do not support HEAD.
		document, err := remote.Get(tag, options...)
		if err != nil {
			return nil, err
		}
		return &operator.Resolved{Reference: tag.Name(), Digest: document.Digest.String()}, nil
	})
}

type question func(name.Tag, []remote.Option) (*operator.Resolved, error)

func (c *Client) ask(ctx context.Context, reference string, question question) (*operator.Resolved, error) {
	if strings.Contains(reference, "://") {
		return nil, errors.New("modules are not downloaded")
	}

	tag, err := name.NewTag(reference)
	if err != nil {
		return nil, err
	}

	registry := tag.RegistryStr()
	if isLoopback(registry) {
		return nil, errors.New(registry + " is not the hosts' registry")
	}
	if slices.Contains(c.timedOut, registry) {
		return nil, errors.New(registry + " does not answer")
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	resolved, err := question(tag, []remote.Option{
		remote.WithContext(ctx), remote.WithTransport(c), remote.WithAuthFromKeychain(authn.DefaultKeychain),
		remote.WithRetryPredicate(func(error) bool { return false }),
	})
	if ctx.Err() != nil {
		c.timedOut = append(c.timedOut, registry)
	}
	return resolved, err
}

func isLoopback(registry string) bool {
	host := (&url.URL{Host: registry}).Hostname()
	address, _ := netip.ParseAddr(host)
	return address.IsLoopback() || strings.HasSuffix("."+host, ".localhost")
}

// inspectImage fills in the architectures and the volumes.
func inspectImage(document *remote.Descriptor, resolved *operator.Resolved) (err error) {
	var image v1.Image
	if document.MediaType.IsIndex() {
		image, resolved.Architectures, err = openIndex(document)
	} else {
		image, err = document.Image()
	}
	if err != nil {
		return err
	}

	config, err := image.ConfigFile()
	if err != nil {
		return err
	}
	if config.OS != "linux" {
		return errNotForLinux
	}

	if resolved.Architectures == nil {
		resolved.Architectures = []string{config.Architecture}
	}
	resolved.Volumes = slices.Sorted(maps.Keys(config.Config.Volumes))
	return nil
}

var errNotForLinux = errors.New("the image is not for Linux")

// openIndex returns the first Linux image of an index, and the architectures of all.
func openIndex(document *remote.Descriptor) (first v1.Image, offered []string, err error) {
	index, err := document.ImageIndex()
	if err != nil {
		return nil, nil, err
	}

	list, err := index.IndexManifest()
	if err != nil {
		return nil, nil, err
	}

	images := slices.DeleteFunc(list.Manifests, func(d v1.Descriptor) bool { return d.Platform == nil || d.Platform.OS != "linux" })
	if len(images) == 0 {
		return nil, nil, errNotForLinux
	}
	for _, image := range images {
		offered = append(offered, image.Platform.Architecture)
	}

	first, err = index.Image(images[0].Digest)
	return first, offered, err
}
