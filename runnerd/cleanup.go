package runnerd

import (
	"path/filepath"
	"sync"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/logs"
)

// cleanupWait is how long the report of an exit or a stop waits for the clean-up. A successor usually finds the ports and
// files free, but a stuck clean-up must not keep the workload from moving to another host.
const cleanupWait = 5 * time.Second

func (s *Supervisor) awaitCleanup(done <-chan struct{}) {
	select {
	case <-done:
	case <-time.After(cleanupWait):
	case <-s.quit:
	}
}

// release removes the cgroup, the mounts and the network of a run that has ended. A slow or failing removal
// continues in the background, and the instance's next launch waits for that.
func (s *Supervisor) release(r backend.Run) {
	s.removeGroup(r)
	s.awaitCleanup(s.cleanups.Go(r.Directory, func() error { return s.containers.Release(r.Directory) }))
}

// removeGroup removes a run's cgroup, in the background if a process is stuck in it. The next run has another cgroup.
func (s *Supervisor) removeGroup(r backend.Run) {
	group := r.GroupPath()
	if len(group) == 0 {
		return
	}
	if err := r.Groups.Remove(r.Group); err == nil {
		return
	}

	s.cleanups.Go(group[0], func() error {
		backend.KillGroup(group)
		return r.Groups.Remove(r.Group)
	})
}

// dispose removes all that is left of an instance whose processes have been killed. It returns at once. The exit code is
// sent as soon as it is known, and done is closed when the instance's directory is gone. spec may be nil.
func (s *Supervisor) dispose(id InstanceID, key string, spec *workload.Spec, r backend.Run) (exitCode <-chan int, done <-chan struct{}) {
	code := make(chan int, 1)
	r.Release = s.removeGroup // the rest follows below

	settle := sync.OnceFunc(func() {
		// The stop is recorded before anything is deleted, so that the next runnerd finishes the clean-up after a crash.
		<-s.writer.Flushed()
		s.writer.Abandon(filepath.Join(r.Directory, fileState))

		if r.Process.PID > 0 {
			exit, _ := r.Settle()
			code <- exit
		} else {
			s.removeGroup(r)
		}
		logs.Retain(s.options.Directory, key, id.Digest, logs.ContainerOf(spec, id.Slot), r.Directory)
	})

	return code, s.cleanups.Go(r.Directory, func() error {
		settle()
		if err := s.containers.Release(r.Directory); err != nil {
			return err
		}

		s.containers.Forget(id)
		return s.trash().Remove(r.Directory)
	})
}

func (s *Supervisor) trash() backend.Trash {
	return backend.Trash{Directory: filepath.Join(s.options.Directory, trashDirName), Cleanups: s.cleanups}
}
