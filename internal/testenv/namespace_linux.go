package testenv

import (
	"runtime"
	"testing"

	"golang.org/x/sys/unix"
)

// Namespace is an empty network namespace that lasts until the end of a test.
type Namespace struct {
	// Thread is the ID of a thread inside the namespace, by which netlink and /proc can refer to it.
	Thread int

	t     testing.TB
	calls chan func()
}

// NewNamespace creates a network namespace, or skips the test if the host does not allow that.
func NewNamespace(t testing.TB) *Namespace {
	t.Helper()
	Needs(t, NetworkNamespaces)

	n := &Namespace{t: t, calls: make(chan func())}
	go func() {
		runtime.LockOSThread() // the thread and its namespace go away with the goroutine
		for call := range n.calls {
			call()
		}
	}()
	t.Cleanup(func() { close(n.calls) })

	n.Do(func() error {
		n.Thread = unix.Gettid()
		return unix.Unshare(unix.CLONE_NEWNET)
	})

	return n
}

// Try calls f inside the namespace and returns its error. Goroutines that f starts run outside the namespace.
func (n *Namespace) Try(f func() error) error {
	result := make(chan error)
	n.calls <- func() { result <- f() }
	return <-result
}

// Do is like Try, but ends the test if f fails.
func (n *Namespace) Do(f func() error) {
	n.t.Helper()
	if err := n.Try(f); err != nil {
		n.t.Fatal(err)
	}
}

// EnterNamespace moves the calling goroutine into an empty network namespace for good, or skips the test if the host
// does not allow that.
func EnterNamespace(t testing.TB) {
	t.Helper()
	Needs(t, NetworkNamespaces)

	runtime.LockOSThread() // the thread and its namespace go away with the goroutine
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		t.Fatal(err)
	}
}
