package image

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"sync/atomic"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/runnerd/image/imagetest"
)

func TestCopyResumesAndIsRepaired(t *testing.T) {
	layer, config := bytes.Repeat([]byte("layer"), 1000), []byte("{}")
	document := fmt.Appendf(nil, `{"config":{"digest":"sha256:%x","size":2},"layers":[{"digest":"sha256:%x","size":5000}]}`,
		sha256.Sum256(config), sha256.Sum256(layer))
	image, layerDigest := Digest(sha256.Sum256(document)), Digest(sha256.Sum256(layer))
	blobs := map[Digest][]byte{image: document, layerDigest: layer, sha256.Sum256(config): config}

	// No transfer gets through more than 3000 bytes, so the layer arrives only if the second one resumes the first.
	flaky := func(digest Digest, offset int64, out io.Writer) error {
		rest := blobs[digest][offset:]
		_, err := out.Write(rest[:min(len(rest), 3000)])
		return err
	}
	c, err := Open(Options{Directory: t.TempDir(), Peers: &cells{list: []cell{flaky}}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	for _, state := range []string{"missing", "damaged"} {
		copies := c.Copies()
		if copies.Keep(t.Context(), image, false) == nil || copies.Keep(t.Context(), image, true) == nil {
			t.Fatalf("a copy whose layer is %s counts as complete", state)
		}

		copies.RemoveOthers([]Digest{image})
		err := copies.Keep(t.Context(), image, true)
		if stored, _ := os.ReadFile(c.pushedPath(layerDigest)); err != nil || !bytes.Equal(stored, layer) {
			t.Fatalf("the %s layer has %d bytes now: %v", state, len(stored), err)
		}

		if err := os.WriteFile(c.pushedPath(layerDigest), bytes.ToUpper(layer), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	c.Copies().RemoveOthers(nil)
	if left, _ := os.ReadDir(filepath.Dir(c.pushedPath(image))); len(left) > 0 {
		t.Errorf("%v are left", left)
	}
}

// A host that runs a pushed image also keeps a copy of it. The pull and the copy may begin in either order.
func TestPullAndCopyDownloadALayerOnce(t *testing.T) {
	testenv.Needs(t, testenv.Containers)
	const size = 1 << 20
	r := imagetest.NewRegistry(t)
	digest := digestOf(t, r.Push(t, "x:1", small(t, runtime.GOARCH, incompressible(size))))
	source := holder(t, r, "x:1", digest)
	r.Wrap(hangUp)

	for name, order := range pullAndCopyOrders(t, r.Host+"/x:1", digest) {
		t.Run(name, func(t *testing.T) {
			var downloads atomic.Int32
			requested, resume := make(chan Digest, 1), make(chan struct{})
			pausing := func(blob Digest, offset int64, out io.Writer) error {
				info, err := os.Stat(source.keptPath(blob, false))
				isLayer := err == nil && info.Size() > size/4
				if isLayer && downloads.Add(1) == 1 {
					requested <- blob
					<-resume
				}
				return honest(source)(blob, offset, out)
			}
			c := newClient(t, func(o *Options) { o.Hosts, o.Peers = hosts(r), &cells{list: []cell{pausing}} })

			results := make(chan error, 2)
			go func() { results <- order[0](c) }()
			layer := <-requested
			go func() { results <- order[1](c) }()
			within(t, "both to need the layer", func() bool { return downloads.Load() > 1 || usersOf(c, layer) == 2 })
			close(resume)

			if err := errors.Join(<-results, <-results); err != nil {
				t.Fatal(err)
			}
			if downloads.Load() != 1 {
				t.Errorf("the layer was downloaded %d times", downloads.Load())
			}
			if left, _ := os.ReadDir(filepath.Dir(c.blobPath(layer))); len(left) > 0 {
				t.Errorf("%v are left", left)
			}
		})
	}
}

// The pull and the copy share a lock, so the one that loses its source must leave the other a way to finish.
func TestPullAndCopySurviveTheirSource(t *testing.T) {
	testenv.Needs(t, testenv.Containers)
	const size = 1 << 20
	r := imagetest.NewRegistry(t)
	digest := digestOf(t, r.Push(t, "x:1", small(t, runtime.GOARCH, incompressible(size))))
	source := holder(t, r, "x:1", digest)
	r.Wrap(hangUp)

	for name, order := range pullAndCopyOrders(t, r.Host+"/x:1", digest) {
		t.Run(name, func(t *testing.T) {
			halfway, dead := make(chan Digest, 2), make(chan struct{})
			dying := func(blob Digest, offset int64, out io.Writer) error {
				select {
				case <-dead:
					return errHasNot
				default:
				}

				data, err := os.ReadFile(source.keptPath(blob, false))
				if err != nil || len(data) < size/4 {
					return honest(source)(blob, offset, out)
				}

				_, err = out.Write(data[:len(data)/2])
				halfway <- blob
				<-dead
				return err
			}
			c := newClient(t, func(o *Options) { o.Hosts, o.Peers = hosts(r), &cells{list: []cell{dying, honest(source)}} })

			results := make(chan error, 2)
			go func() { results <- order[0](c) }()
			layer := <-halfway
			go func() { results <- order[1](c) }()
			within(t, "both to need the layer", func() bool { return usersOf(c, layer) == 2 })
			close(dead)

			if err := errors.Join(<-results, <-results); err != nil {
				t.Fatal(err)
			}
			if err := verifyFile(c.pushedPath(layer), layer); err != nil {
				t.Error(err)
			}
		})
	}
}

// pullAndCopyOrders returns the pull and the copy of an image, in both orders.
func pullAndCopyOrders(t *testing.T, reference string, digest Digest) map[string][2]func(*Client) error {
	pull := func(c *Client) error {
		_, err := c.Ensure(testContext(t), reference, digest, nil)
		return err
	}
	keep := func(c *Client) error { return c.Copies().Keep(testContext(t), digest, true) }

	return map[string][2]func(*Client) error{"pull first": {pull, keep}, "copy first": {keep, pull}}
}

func usersOf(c *Client, blob Digest) int {
	c.mutex.Lock()
	defer c.mutex.Unlock()

	if use := c.blobs[blob]; use != nil {
		return use.users
	}
	return 0
}

// Other cells may read every copy, so meshd must not get a private blob by naming it as a pushed one.
func TestCopyTakesOnlyIntactPublicBlobsFromPulls(t *testing.T) {
	const module = moduleMagic + " and more"
	digest := Digest(sha256.Sum256([]byte(module)))

	for name, test := range map[string]struct {
		content                     string
		isOpened, isPrivate, isKept bool
	}{
		"public":         {content: module, isOpened: true, isKept: true},
		"private":        {content: module, isOpened: true, isPrivate: true},
		"unknown origin": {content: module},
		"incomplete":     {content: moduleMagic, isOpened: true},
	} {
		c, err := Open(Options{Directory: t.TempDir()})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()

		use := (&imageBlobs{client: c}).use(digest)
		use.opened, use.private = test.isOpened, test.isPrivate
		if err := os.WriteFile(c.blobPath(digest), []byte(test.content), 0o600); err != nil {
			t.Fatal(err)
		}

		if err := c.Copies().Keep(t.Context(), digest, true); (err == nil) != test.isKept {
			t.Errorf("%s: Keep returns %v", name, err)
		}
	}
}
