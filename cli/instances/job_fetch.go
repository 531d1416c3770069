package instances

import (
	"context"
	"slices"
	"sync"

	"colloid.net/cli/client"
	"colloid.net/ipc/api"
)

// jobFetch shows the download of an attached job's image. It ends before the job's first output, which it would overwrite.
type jobFetch struct {
	key string

	mutex    sync.Mutex
	progress *client.Progress
	hasEnded bool
}

func newJobFetch(a *client.App, key string) *jobFetch {
	return &jobFetch{key: key, progress: a.NewProgress("fetching the image", 0)}
}

// follow shows the progress until the job has started, and then closes the session.
func (f *jobFetch) follow(ctx context.Context, s *client.Session) {
	defer s.Close()
	defer f.end()

	_ = s.Await(ctx, func() (bool, error) { // the job's own stream reports any failure
		status, err := s.Status()
		return err != nil || !f.show(status), nil
	})
}

// show updates the display, and reports whether the job is still starting.
func (f *jobFetch) show(status *api.Status) bool {
	f.mutex.Lock()
	defer f.mutex.Unlock()

	isStarting := func(i api.InstanceInfo) bool { return i.State == api.InstanceStarting }
	w := client.FindWorkload(status, f.key)
	if f.hasEnded || w == nil || !slices.ContainsFunc(w.Instances, isStarting) {
		return false
	}

	if fetch := client.FetchOf(w); fetch.Bytes > 0 {
		f.progress.Show(fetch.Bytes, fetch.Total)
	} else {
		f.progress.Clear()
	}
	return true
}

func (f *jobFetch) end() {
	f.mutex.Lock()
	defer f.mutex.Unlock()

	if !f.hasEnded {
		f.hasEnded = true
		f.progress.Clear()
	}
}
