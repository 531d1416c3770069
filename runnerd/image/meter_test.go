package image

import (
	"errors"
	"runtime"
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
