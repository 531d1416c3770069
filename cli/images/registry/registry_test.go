package registry

import (
	"context"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
)

// transportTo returns a transport that takes every host for a server.
func transportTo(t *testing.T, server *httptest.Server) http.RoundTripper {
	t.Cleanup(server.Close)
	transport := server.Client().Transport.(*http.Transport)
	transport.DialContext = func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("tcp", server.Listener.Addr().String())
	}
	return transport
}

func TestThisMachineResolvesATag(t *testing.T) {
	t.Setenv("DOCKER_CONFIG", t.TempDir())
	handler := registry.New(registry.Logger(log.New(io.Discard, "", 0)))
	var pulls atomic.Int32
	secure := &Client{transport: transportTo(t, httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet && strings.Contains(r.URL.Path, "/manifests/") {
			pulls.Add(1)
		}
		handler.ServeHTTP(w, r)
	})))}

	config := v1.Config{Volumes: map[string]struct{}{"/data": {}}}
	image, _ := mutate.ConfigFile(empty.Image, &v1.ConfigFile{OS: "linux", Architecture: "arm64", Config: config})
	var index v1.ImageIndex = empty.Index
	for _, text := range []string{"unknown/unknown", "linux/arm64", "linux/s390x"} {
		platform, _ := v1.ParsePlatform(text)
		index = mutate.AppendManifests(index, mutate.IndexAddendum{Add: image, Platform: platform})
	}

	for want, pushed := range map[string]mutate.Appendable{"[arm64] [/data]": image, "[arm64 s390x] [/data]": index} {
		err := remote.Push(name.MustParseReference("example.com/app:1"), pushed.(remote.Taggable), remote.WithTransport(secure))
		if err != nil {
			t.Fatal(err)
		}

		digest, _ := pushed.Digest()
		got, err := secure.Resolve(t.Context(), "example.com/app:1")
		if err != nil || got.Digest != digest.String() || fmt.Sprint(got.Architectures, got.Volumes) != want {
			t.Errorf("got %+v and %v, want %s of %s", got, err, want, digest)
		}

		pulls.Store(0)
		got, err = secure.ResolveDigest(t.Context(), "example.com/app:1")
		if err != nil || got.Digest != digest.String() || pulls.Load() > 0 {
			t.Errorf("got %+v and %v with %d pulls, want %s with none", got, err, pulls.Load(), digest)
		}
	}

	if _, err := secure.Resolve(t.Context(), "127.0.0.1:5000/app:1"); err == nil {
		t.Error("this machine's own registry was taken for that of the hosts")
	}

	plain := &Client{transport: transportTo(t, httptest.NewServer(handler))}
	if _, err := plain.Resolve(t.Context(), "10.0.0.1:5000/app:1"); err == nil {
		t.Error("an answer over plain HTTP was trusted")
	}
}
