package e2e

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
)

// trickleWriter sends 80 kB a second.
type trickleWriter struct{ http.ResponseWriter }

func (w trickleWriter) Write(p []byte) (n int, err error) {
	for piece := range slices.Chunk(p, 20_000) {
		if _, err := w.ResponseWriter.Write(piece); err != nil {
			return n, err
		}
		n += len(piece)
		w.ResponseWriter.(http.Flusher).Flush()
		time.Sleep(250 * time.Millisecond)
	}
	return n, nil
}

func TestWaitShowsWhatItWaitsFor(t *testing.T) {
	testenv.Full(t)
	c := startContainers(t, func(string, int) string { return "" })
	c.push("web:1", "one", nil)

	apply := func(definition string, status int, wanted ...string) {
		t.Helper()
		result, err := c.Cells[0].Run(t.Context(), "apply", "--wait", "-f", c.file(fmt.Sprintf(definition, c.in("web:1"))))
		t.Log(result.Errors)
		if err != nil || result.Exit != status {
			t.Errorf("exit status %d, want %d: %v", result.Exit, status, err)
		}
		for _, text := range wanted {
			if !strings.Contains(result.Errors, text) {
				t.Errorf("it does not say %q", text)
			}
		}
	}

	c.registry.Wrap(func(inner http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) { inner.ServeHTTP(trickleWriter{w}, q) })
	})
	apply(`spread web { image %s; update min_ready=1s }`, 0, "fetching web: ", "iB/s, ", " left")
	c.registry.Wrap(nil)

	apply(`spread sick { image %s; health exec sh -c "echo no database; false" start_period=20s; update deadline=5s }`,
		3, "no database; it has ", "left to become ready")
	apply(`job migrate { image %s; command sh -c "echo no such table; sleep 1; false"; restart on-failure }`,
		3, "migrate: keeps failing", "| no such table")
}
