package e2e

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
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
	t.Parallel()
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
	apply(`spread web { image %s }`, 0, "fetching web: ", "iB/s, ", " left")
	c.registry.Wrap(nil)

	apply(`spread sick { image %s; health exec sh -c "echo no database; false" start_period=20s; update deadline=5s }`,
		3, "no database; it has ", "left to become ready")
	apply(`job migrate { image %s; command sh -c "echo no such table; sleep 1; false"; restart on-failure }`,
		3, "migrate: keeps failing", "| no such table")

	c.check(cluster.WaitFor(t.Context(), waitTimeout, "another attempt of the job", func(ctx context.Context) error {
		status, err := c.Cells[0].Status(ctx)
		c.check(err)

		job, _ := workloadOf(status, "job.migrate")
		if job.State == api.WorkloadOK {
			t.Fatalf("a job that keeps failing is ok: %+v", job)
		}
		if job.State != api.WorkloadRetrying {
			return fmt.Errorf("got %+v", job)
		}
		t.Log(job.Reason)
		return nil
	}))
}

func TestStartDoesNotCancelAStop(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{Cells: 2}, nil)
	n.deploy(n.idle("spread app", 1, "stop_signal SIGKILL"))
	before := n.enter("spread.app", 1)

	n.run(n.Cells[0], 0, "stop", "app")
	n.run(n.Cells[0], 0, "start", "app")
	n.await(before.cell, "a new container", func(status *api.Status) bool {
		w, _ := workloadOf(status, "spread.app")
		return w.Ready == 1 && w.Instances[0].PID != before.pid
	})
}
