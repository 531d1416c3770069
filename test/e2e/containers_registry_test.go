package e2e

import (
	"archive/tar"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"

	"colloid.net/internal/testenv"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/cluster"
)

// Cells run the digest that was applied, even if they pull after the tag has moved. Only --pull follows the tag.
// Covers: F84.
func TestMovedTagDoesNotChangeWorkload(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	c := startContainers(t, nil)
	c.push("web:stable", "one", nil)
	file := c.webFile(c.in("web:stable"), 1)
	c.run(c.Cells[0], 0, "apply", "-f", file)
	c.serve(1, "one")
	c.push("web:stable", "two", nil)
	c.run(c.Cells[0], 0, "apply", "-f", strings.TrimSuffix(c.pinnedTo(3, c.Cells[0]), "\n"))
	c.serve(3, "one") // two cells pulled after the tag had moved
	file = c.webFile(c.in("web:stable"), 3)

	requests := len(c.registry.Requests())
	if out := c.run(c.Cells[1], 0, "apply", "-f", file); !strings.Contains(out, "unchanged") {
		t.Errorf("apply without --pull reports %q", out)
	}
	if asked := c.registry.Requests()[requests:]; slices.ContainsFunc(asked, func(r string) bool { return strings.HasSuffix(r, "/stable") }) {
		t.Errorf("apply depends on the registry: %v", asked)
	}
	if out := c.run(c.Cells[1], 0, "images", "outdated"); !strings.Contains(out, "web:stable") {
		t.Errorf("the moved tag is not listed: %q", out)
	}
	if out := c.run(c.Cells[1], 0, "apply", "--pull", "-f", file); !strings.Contains(out, "updated") {
		t.Errorf("apply reports %q", out)
	}

	c.serve(3, "two")

	// Docker Hub counts each GET request for a manifest as a pull.
	requests = len(c.registry.Requests())
	out := c.run(c.Cells[1], 0, "apply", "--pull", "-f", file) + c.run(c.Cells[1], 0, "images", "outdated")
	asked := strings.Join(c.registry.Requests()[requests:], "\n")
	if out != "web unchanged\n" || strings.Contains(asked, "GET /v2/web/manifests") {
		t.Errorf("for a tag that has not moved, the commands print %q and request:\n%s", out, asked)
	}

	c.registry.Wrap(func(http.Handler) http.Handler { return http.NotFoundHandler() })
	c.run(c.Cells[1], 1, "images", "outdated")
}

// pinnedTo returns the stored web workload, with its pinned digest and a different replica count.
func (c *containers) pinnedTo(replicas int, cell *cluster.Cell) string {
	c.t.Helper()
	var lines []string
	for line := range strings.Lines(c.run(cell, 0, "get", "web")) {
		if !strings.Contains(line, "replicas") {
			lines = append(lines, line)
		}
	}

	text := strings.Replace(strings.Join(lines, ""), "{\n", fmt.Sprintf("{\n\treplicas %d\n", replicas), 1)
	return c.file(text)
}

// hostile is a registry misbehaviour and the expected status message.
type hostile struct {
	name  string
	wrap  func(http.Handler) http.Handler
	words []string
	limit time.Duration
	// interrupted is set if a partial download is expected to remain.
	interrupted bool
}

// onPath overrides the registry's handler for matching paths.
func onPath(part string, answer http.HandlerFunc) func(http.Handler) http.Handler {
	return func(inner http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
			if q.Method == http.MethodGet && strings.Contains(q.URL.Path, part) {
				answer(w, q)
				return
			}
			inner.ServeHTTP(w, q)
		})
	}
}

// Each registry failure appears in status and explain on every cell. The workload starts once the registry recovers.
// Covers: F146.
func TestRegistryFailuresAreReported(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	c := startContainers(t, nil)
	image := c.in("web@" + c.push("web:1", "one", nil).String())

	cases := []hostile{
		{"lies", onPath("/blobs/", func(w http.ResponseWriter, _ *http.Request) {
			_, _ = w.Write([]byte("something else"))
		}), []string{"instead of"}, containerTimeout, false},
		{"redirects", onPath("/blobs/", func(w http.ResponseWriter, q *http.Request) {
			http.Redirect(w, q, "https://169.254.169.254/latest", http.StatusTemporaryRedirect)
		}), []string{"169.254.169.254", "not public"}, containerTimeout, false},
		{"knows nothing", onPath("/manifests/", http.NotFound), []string{"has no"}, containerTimeout, false},
	}
	if long() {
		cases = append(cases, hostile{"stalls", onPath("/blobs/", func(w http.ResponseWriter, q *http.Request) {
			w.Header().Set("Content-Length", "1000000")
			w.WriteHeader(http.StatusOK)
			w.(http.Flusher).Flush()
			select {
			case <-q.Context().Done():
			case <-c.t.Context().Done():
			}
		}), []string{"sent no data for"}, 6 * time.Minute, true})
	}

	for _, test := range cases {
		t.Run(test.name, func(t *testing.T) {
			c.registry.Wrap(test.wrap)
			defer c.registry.Wrap(nil)

			// Each case is a revision of its own, to which the denials of the previous one do not apply.
			c.run(c.Cells[0], 0, "apply", "-f", c.webFile(image, 1, "hostname "+strings.Fields(test.name)[0]))
			for _, cell := range c.Cells {
				err := cluster.WaitFor(t.Context(), test.limit, "the reason on "+cell.Name, func(ctx context.Context) error {
					text, err := statusText(ctx, cell)
					if explained, errExplain := cell.Command(ctx, "explain", "web"); errExplain == nil {
						text += explained
					}

					for _, words := range test.words {
						if err == nil && !strings.Contains(text, words) {
							err = fmt.Errorf("the output does not contain %q:\n%s", words, text)
						}
					}

					return err
				})
				if err != nil {
					t.Fatal(err)
				}
			}

			if !test.interrupted {
				c.waitLong("every cell to give up", func(ctx context.Context) error {
					text, err := c.Cells[0].Command(ctx, "explain", "web")
					if strings.Count(text, "refused by the host") < len(c.Cells) {
						return fmt.Errorf("%s%v", text, err)
					}
					return nil
				})
			}

			for _, cell := range c.Cells {
				left := slices.DeleteFunc(c.imageRemains(cell), func(name string) bool {
					return test.interrupted && strings.HasPrefix(name, "blobs/")
				})
				if len(left) > 0 {
					t.Errorf("%s keeps %v", cell.Name, left)
				}
			}

			if test.interrupted {
				return // the last case: the pull must recover by itself
			}

			c.run(c.Cells[0], 0, "delete", "web")
			for _, cell := range c.Cells {
				c.waitLong("the deletion", func(ctx context.Context) error {
					status, err := cell.Status(ctx)
					if err == nil && len(status.Workloads) > 0 {
						return fmt.Errorf("%s still has the workload", cell.Name)
					}
					return cmp.Or(err, c.nothingRuns(cell))
				})
			}
		})
	}

	if !long() {
		c.run(c.Cells[0], 0, "apply", "-f", c.webFile(image, 1))
	}

	c.serve(1, "one")
}

// imageRemains lists the contents of a cell's image store.
func (c *containers) imageRemains(cell *cluster.Cell) (list []string) {
	c.t.Helper()
	for _, name := range []string{"layers", "images", "blobs", "roots", "kept"} {
		entries, err := os.ReadDir(filepath.Join(cell.Directory, "runnerd", "images", name))
		if err != nil {
			c.t.Fatal(err)
		}
		for _, entry := range entries {
			list = append(list, name+"/"+entry.Name())
		}
	}

	return list
}

// This covers pull, ls, rm, prune, and running a loaded image without a registry.
func TestImageCommandsEndToEnd(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	c := startContainers(t, nil)
	digest := c.push("web:1", "one", nil)

	first := c.Cells[0]
	if out := c.run(first, 0, "image", "pull", c.in("web:1")); out != c.in("web:1")+"@"+digest.String()+"\n" {
		t.Errorf("pull printed %q", out)
	}

	out := c.run(first, 0, "image", "ls")
	for _, words := range []string{c.in("web:1"), digest.String()[:19], runtime.GOARCH} {
		if !strings.Contains(out, words) {
			t.Errorf("ls does not contain %q:\n%s", words, out)
		}
	}

	c.run(first, 0, "image", "rm", digest.Hex[:12])
	if left := c.imageRemains(first); len(left) > 0 {
		t.Errorf("rm left %v", left)
	}

	c.registry.Wrap(passwords("builder", "of the test"))
	result, err := first.Run(t.Context(), "image", "pull", c.in("web:1"))
	refused(t, "pull without credentials", result, err, 1, "needs credentials")
	text := fmt.Sprintf("registry %s {\n    username builder\n    password \"of the test\"\n}\n", c.registry.Host)
	if err := os.WriteFile(c.credentials, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}

	c.run(first, 0, "image", "pull", c.in("web:1"))
	c.run(first, 0, "image", "prune")

	c.registry.Wrap(onPath("/", http.NotFound)) // from here on there is no registry
	archive := filepath.Join(t.TempDir(), "web.tar")
	image := imagetest.Busybox(t, runtime.GOARCH, v1.Config{
		Cmd: []string{"httpd", "-f", "-p", fmt.Sprint(webPort), "-h", "/www"}}, page("loaded"))
	writeLayout(t, archive, "localhost/web:7", image)

	printed := strings.TrimSpace(c.run(first, 0, "image", "load", archive)) // the others fetch it from there
	if !strings.HasPrefix(printed, "localhost/web:7@sha256:") {
		t.Fatalf("load printed %q", printed)
	}

	c.run(first, 0, "apply", "-f", c.webFile("localhost/web:7", 3))
	c.serve(3, "loaded")
	result, err = first.Run(t.Context(), "image", "rm", "localhost/web:7")
	refused(t, "rm of an image in use", result, err, 1, "in use here, by spread.web")
	if out := c.run(first, 0, "image", "prune"); out != "" {
		t.Errorf("prune removed %q", out)
	}

	c.serve(3, "loaded")
	c.run(first, 0, "delete", "web")
	c.waitLong("no copies", func(context.Context) error { return c.nothingRuns(first) })
	if out := c.run(first, 0, "image", "prune"); !strings.Contains(out, "removed localhost/web:7") {
		t.Errorf("prune printed %q", out)
	}
	if left := c.imageRemains(first); len(left) > 0 {
		t.Errorf("prune left %v", left)
	}

	result, err = first.Run(t.Context(), "image", "pull", c.in("web:1"))
	refused(t, "pull of nothing", result, err, 1, c.registry.Host)
	result, err = first.Run(t.Context(), "image", "load", "/etc/hosts")
	refused(t, "load of no archive", result, err, 1)
	result, err = first.Run(t.Context(), "image", "rm", "nothing")
	refused(t, "rm of nothing", result, err, 1, "nothing")
}

// passwords makes a registry require one user's credentials.
func passwords(user, password string) func(http.Handler) http.Handler {
	return func(inner http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
			if name, word, _ := q.BasicAuth(); name != user || word != password {
				w.Header().Set("WWW-Authenticate", `Basic realm="test"`)
				w.WriteHeader(http.StatusUnauthorized)
				return
			}
			inner.ServeHTTP(w, q)
		})
	}
}

// writeLayout writes an image as a tar of an OCI layout, as skopeo and others do.
func writeLayout(t *testing.T, path, reference string, image v1.Image) {
	t.Helper()
	directory := t.TempDir()
	at, err := layout.Write(directory, empty.Index)
	if err == nil {
		err = at.AppendImage(image, layout.WithAnnotations(map[string]string{"org.opencontainers.image.ref.name": reference}))
	}
	if err != nil {
		t.Fatal(err)
	}

	file, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()

	w := tar.NewWriter(file)
	if err := errors.Join(w.AddFS(os.DirFS(directory)), w.Close()); err != nil {
		t.Fatal(err)
	}
}

// statusText returns the output of "colloid status" for a failing workload, whose alarm may or may not be due yet.
func statusText(ctx context.Context, cell *cluster.Cell) (string, error) {
	result, err := cell.Run(ctx, "status")
	if err == nil && result.Exit != 0 && result.Exit != 3 {
		err = fmt.Errorf("status exited %d: %s", result.Exit, result.Errors)
	}
	return result.Output, err
}
