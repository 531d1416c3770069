package demo

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"path/filepath"

	"github.com/google/go-containerregistry/pkg/name"
	distribution "github.com/google/go-containerregistry/pkg/registry"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"colloid.net/test/cluster"
)

// registry has the bakery's image, because `colloid update` follows a tag. Only the cluster's network reaches it.
type registry struct {
	host      string
	server    http.Server
	transport http.Transport
}

// start serves the registry, and allows it on each host. The cells must not run yet.
func (r *registry) start(c *cluster.Cluster) error {
	listener, err := c.Listen()
	if err != nil {
		return err
	}

	r.host, r.transport.DialContext = listener.Addr().String(), c.Dial
	r.server.Handler = distribution.New(distribution.Logger(log.New(io.Discard, "", 0)))
	go func() { _ = r.server.Serve(listener) }() // close ends it

	for i := range c.Cells {
		policy, err := os.ReadFile(filepath.Join(c.ConfigDirectory(i), "runnerd.policy"))
		if err != nil {
			return err
		}
		if err := c.WritePolicy(i, fmt.Sprintf("%s\nregistry %s { private true; http true }\n", policy, r.host)); err != nil {
			return err
		}
	}
	return nil
}

func (r *registry) close() { _ = r.server.Close() }

// publish moves an image's tag to that image.
func (r *registry) publish(ctx context.Context, i image) error {
	complete, err := i.build()
	if err != nil {
		return fmt.Errorf("build %s: %w", i.name, err)
	}

	tag, err := name.NewTag(r.host+"/"+i.name, name.Insecure)
	if err != nil {
		return err
	}
	return remote.Write(tag, complete, remote.WithContext(ctx), remote.WithTransport(&r.transport))
}
