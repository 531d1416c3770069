package volume

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"colloid.net/internal/helper"
	"colloid.net/internal/policyfile"
	"colloid.net/volumed/disk"
)

// DeletedSuffix ends the name of a directory that is being deleted.
const DeletedSuffix = ".deleted"

// Host is the part of the daemon that its drivers share. Its methods may be called from any goroutine, except where noted.
type Host struct {
	Process *helper.Process
	Context context.Context // ends with Close
	Session *helper.Session // nil while meshd is not connected; guarded by Process.Do

	dial    Dialer
	cancel  context.CancelFunc
	workers sync.WaitGroup
	changed chan struct{}
	file    *policyfile.File[Policy] // guarded by Process.Do
	policy  atomic.Pointer[Policy]
}

// NewHost reads host policy, and returns a host that the caller must close.
func NewHost(p *helper.Process, dial Dialer) *Host {
	h := &Host{Process: p, dial: dial, changed: make(chan struct{}, 1), file: policyfile.Open(p.Policy, ParsePolicy)}
	h.Context, h.cancel = context.WithCancel(context.Background())
	h.RefreshPolicy()
	return h
}

// Close ends the host's context, and waits for its goroutines.
func (h *Host) Close() {
	h.cancel()
	h.workers.Wait()
}

// Go runs work on a goroutine for which Close waits.
func (h *Host) Go(work func()) { h.workers.Go(work) }

// Changed announces that a driver has something to report.
func (h *Host) Changed() { Signal(h.changed) }

// OnChange arranges for report to run in Process.Do after calls of Changed.
func (h *Host) OnChange(report func()) {
	h.Go(func() {
		for h.Wait(h.changed, time.Hour) {
			h.Process.Do(report)
		}
	})
}

// RefreshPolicy reads the policy file if it has changed. The caller is in Process.Do.
func (h *Host) RefreshPolicy() {
	h.file.Refresh()
	policy := h.file.Policy()
	policy.Delete = policy.Delete && h.file.Err() == nil
	h.policy.Store(&policy)
}

// Policy returns the last valid policy. It forbids deletions while the file is unusable.
func (h *Host) Policy() Policy { return *h.policy.Load() }

// PolicyErr returns the reason why the policy file is unusable, or nil. The caller is in Process.Do.
func (h *Host) PolicyErr() error { return h.file.Err() }

// MayDelete returns an error unless host policy lets the cluster delete data.
func (h *Host) MayDelete() error {
	if !h.Policy().Delete {
		return errors.New("the host policy does not allow deleting volumes")
	}
	return nil
}

// Discard deletes a directory, if it exists. A rename comes first, so that a crash cannot leave a part of it.
func (h *Host) Discard(directory string) error {
	if _, err := os.Lstat(directory); errors.Is(err, os.ErrNotExist) {
		return nil
	}

	h.Process.Audit.Flush()
	trash := fmt.Sprintf("%s.%d%s", directory, time.Now().UnixNano(), DeletedSuffix)
	err := disk.Rename(directory, trash, 0)
	h.EmptyTrash(trash) // even after an error, which may be that of the sync
	return err
}

// EmptyTrash deletes a directory that has been renamed for deletion, in the background.
func (h *Host) EmptyTrash(path string) {
	h.Process.Cleanups.Go(path, func() error { return disk.RemoveAll(path) })
}

// Wait waits for a signal or a timeout, and reports whether the daemon is still running.
func (h *Host) Wait(c chan struct{}, timeout time.Duration) bool {
	select {
	case <-c:
	case <-time.After(timeout):
	case <-h.Context.Done():
	}
	return h.Context.Err() == nil
}

// Signal wakes the goroutine that waits for a channel with a buffer of one. It never blocks.
func Signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
