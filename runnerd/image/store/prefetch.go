package store

import (
	"errors"
	"runtime"

	"golang.org/x/sys/unix"

	"colloid.net/runnerd/image/manifest"
)

// A prefetch import (ImportSpec.Prefetch) runs at the lowest priority and aborts as soon as another import is waiting. The
// client retries it.

// errPreempted means that a prefetch import was aborted for another import.
var errPreempted = errors.New("prefetch preempted by another image import")

// niceLeast is the lowest priority of a thread.
const niceLeast = 19

// unpacking holds the options for unpacking a layer.
type unpacking struct {
	progress func(int64)
	ahead    bool
}

// beginImport preempts any prefetch and takes the import lock. end releases it.
func (s *Store) beginImport() (end func()) {
	s.waiting.Add(1)
	s.imports.Lock()
	s.waiting.Add(-1)
	return s.imports.Unlock
}

// checkPreempted returns errPreempted if this is a prefetch and another import is waiting.
func (s *Store) checkPreempted(ahead bool) error {
	if ahead && s.waiting.Load() > 0 {
		return errPreempted
	}
	return nil
}

// importPrefetch runs Import on a lowest-priority thread, whose priority the unpacker inherits.
func (s *Store) importPrefetch(from Source, wanted ImportSpec, progress Progress) (image Image, config manifest.Config, err error) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		lowerThread(niceLeast)
		s.imports.Lock()
		defer s.imports.Unlock()
		image, config, err = s.importHeld(from, wanted, progress)
	}()

	<-done
	return image, config, err
}

// lowerThread locks the goroutine to a disposable thread and lowers its priority.
func lowerThread(nice int) {
	runtime.LockOSThread()
	_ = unix.Setpriority(unix.PRIO_PROCESS, unix.Gettid(), nice)
}

// threadNice returns the nice value of the calling thread, which changes when a prefetch is promoted.
func threadNice() int {
	have, err := unix.Getpriority(unix.PRIO_PROCESS, 0)
	if err != nil {
		return niceLeast
	}
	return 20 - have // getpriority returns 20 minus the nice value
}
