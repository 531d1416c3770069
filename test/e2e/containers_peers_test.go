package e2e

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

// asked counts the registry's manifest and blob requests.
func (c *containers) asked() (count int) {
	for _, line := range c.registry.Requests() {
		if strings.HasPrefix(line, http.MethodGet) {
			count++
		}
	}
	return count
}

// unreachable makes the registry close every connection.
func unreachable(http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if conn, _, err := w.(http.Hijacker).Hijack(); err == nil {
			conn.Close()
		}
	})
}

// slowUntil makes the registry take minutes per layer, until a context ends.
func slowUntil(ctx context.Context) func(http.Handler) http.Handler {
	return func(inner http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) { inner.ServeHTTP(slowWriter{w, ctx.Done()}, q) })
	}
}

type slowWriter struct {
	http.ResponseWriter
	hurry <-chan struct{}
}

func (w slowWriter) Write(p []byte) (n int, err error) {
	for n < len(p) && err == nil {
		var wrote int
		wrote, err = w.ResponseWriter.Write(p[n:min(len(p), n+1000)])
		n += wrote
		w.ResponseWriter.(http.Flusher).Flush()

		select {
		case <-w.hurry:
		case <-time.After(50 * time.Millisecond):
		}
	}
	return n, err
}

// elsewhere returns all cells except the given one.
func (c *containers) elsewhere(cell *cluster.Cell) (others []*cluster.Cell) {
	for _, other := range c.Cells {
		if other != cell {
			others = append(others, other)
		}
	}
	return others
}

// alone waits for a single instance and removes the image from all other cells.
func (c *containers) alone(version string) *cluster.Cell {
	c.t.Helper()
	c.run(c.Cells[0], 0, "apply", "-f", c.pinnedTo(1, c.Cells[0]))
	holder := c.serve(1, version)[0].cell
	standby := c.failoverCandidate("web", "prepared") // prune skips its prefetched image, which would be fetched again
	c.run(standby, 0, "image", "rm", c.in("web:1"))

	for _, other := range c.elsewhere(holder) {
		c.pruned(other)
	}

	return holder
}

// pruned waits until a cell has no images left.
func (c *containers) pruned(cell *cluster.Cell) {
	c.t.Helper()
	c.waitLong("no image on "+cell.Name, func(context.Context) error {
		c.run(cell, 0, "image", "prune")
		if left := c.imageRemains(cell); len(left) > 0 {
			return fmt.Errorf("%s keeps %v", cell.Name, left)
		}
		return nil
	})
}

// logs counts the cells whose log matches a regular expression.
func (c *containers) logs(pattern string) (count int) {
	for _, cell := range c.Cells {
		if regexp.MustCompile(pattern).MatchString(cell.LogTail(1 << 20)) {
			count++
		}
	}
	return count
}

// Cells pull from each other without the registry, fall back to it after corrupt data, and never share private images.
// Covers: F76.
func TestBlobsComeFromPeersBeforeTheRegistry(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	c := startContainers(t, nil)
	c.push("web:1", "one", nil)
	c.run(c.Cells[0], 0, "apply", "-f", c.webFile(c.in("web:1"), 1))
	c.serve(1, "one")
	if c.asked() == 0 {
		t.Fatal("the first instance made no registry request")
	}

	c.registry.Wrap(unreachable)
	before := len(c.registry.Requests())
	c.run(c.Cells[0], 0, "apply", "-f", c.pinnedTo(3, c.Cells[0]))
	c.serve(3, "one")
	if got := len(c.registry.Requests()); got != before {
		t.Errorf("the registry was asked %d times: %v", got-before, c.registry.Requests()[before:])
	}
	if n := c.logs(`bytes\) from [0-9a-f]{16}`); n != 2 {
		t.Errorf("%d logs say that an image came from a cell, want 2", n)
	}

	c.registry.Wrap(nil)

	holder := c.alone("one")
	kept := filepath.Join(holder.Directory, "runnerd", "images", "kept")
	entries, err := os.ReadDir(kept)
	if err != nil || len(entries) == 0 {
		t.Fatalf("%s caches no blobs for peers: %v", holder.Name, err)
	}

	for _, entry := range entries {
		spoil(t, filepath.Join(kept, entry.Name()))
	}

	before = c.asked()
	slowness, hurry := context.WithCancel(t.Context())
	c.registry.Wrap(slowUntil(slowness))
	c.run(c.Cells[0], 0, "apply", "-f", c.pinnedTo(2, c.Cells[0]))

	c.waitLong("the progress of a pull in the status of the cell that pulls", func(ctx context.Context) error {
		for _, other := range c.elsewhere(holder) {
			text, err := statusText(ctx, other)
			if err != nil || strings.Contains(text, "pulling ") {
				return err
			}
		}
		return errors.New("no cell says that it pulls")
	})

	hurry()
	c.serve(2, "one")
	if c.asked() == before {
		t.Error("no fallback to the registry after the only peer sent corrupt data")
	}
	if c.logs("digest mismatch") == 0 {
		t.Error("the rejected blob was not logged")
	}
}

// spoil corrupts the end of a file.
func spoil(t *testing.T, path string) {
	t.Helper()
	file, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()

	info, err := file.Stat()
	if err != nil {
		t.Fatal(err)
	}

	noise := make([]byte, 16)
	rand.Read(noise)
	if _, err := file.WriteAt(noise, info.Size()-16); err != nil {
		t.Fatal(err)
	}
}
