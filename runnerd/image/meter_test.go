package image

import (
	"errors"
	"maps"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
)

func TestQueuedPullSeesTheWorkAhead(t *testing.T) {
	testenv.Needs(t, testenv.Containers)
	r, slow, image, _ := slowRegistry(t)
	later := digestOf(t, r.Push(t, "later:1", small(t, runtime.GOARCH, "later")))
	c := newClient(t, func(o *Options) { o.Hosts = hosts(r) })

	done := make(chan error, 2)
	go func() {
		_, err := c.Ensure(testContext(t), r.Host+"/slow:1", image, nil)
		done <- err
	}()
	within(t, "the beginning of the pull", func() bool { return len(c.slots) == 1 })
	go func() { done <- c.Prefetch(testContext(t), r.Host+"/later:1", later) }()

	_, before := c.Downloads()
	within(t, "progress", func() bool {
		downloads, work := c.Downloads()
		_, isListed := downloads[later]
		return isListed && work > before && downloads[image].Total > 0
	})

	slow.Store(false)
	if err := errors.Join(<-done, <-done); err != nil {
		t.Fatal(err)
	}
	if downloads, _ := c.Downloads(); len(downloads) > 0 {
		t.Errorf("left: %v", downloads)
	}
}

func TestRepeatedBytesAreNoProgress(t *testing.T) {
	var m meter
	attempt := func(hasFailed bool, counts ...int64) uint64 {
		before := m.work
		pull := m.begin(Digest{1})
		defer pull.end()

		for _, bytes := range counts {
			pull.report(Progress{Bytes: bytes, Total: 100})
		}
		pull.noteResult(hasFailed)
		return m.work - before
	}

	if got := attempt(true, 10, 40, 10, 40); got != 40 {
		t.Errorf("a download that started over counts %d bytes, want 40", got)
	}
	if got := attempt(false, 10, 40, 100); got != 60 {
		t.Errorf("the next attempt counts %d bytes, want 60", got)
	}
	if got := attempt(false, 100); got != 100 {
		t.Errorf("a pull after a success counts %d bytes, want 100", got)
	}
}

func TestRegistryThatCannotResumeIsNamed(t *testing.T) {
	testenv.Needs(t, testenv.Containers)
	r, _, image, _ := slowRegistry(t)
	r.Wrap(func(inner http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
			q.Header.Del("Range")
			whole := httptest.NewRecorder()
			inner.ServeHTTP(whole, q)

			maps.Copy(w.Header(), whole.Header())
			w.WriteHeader(whole.Code)
			_, _ = w.Write(whole.Body.Next(100 << 10))
		})
	})

	c := newClient(t, func(o *Options) { o.Hosts = hosts(r) })
	if _, err := c.Ensure(testContext(t), r.Host+"/slow:1", image, nil); err == nil || !strings.Contains(err.Error(), "cannot resume") {
		t.Errorf("got %v", err)
	}
}
