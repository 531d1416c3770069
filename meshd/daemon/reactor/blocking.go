package reactor

import (
	"syscall"
	_ "unsafe" // for go:linkname
)

// The Go project keeps both functions available, with these signatures; see go.dev/issue/67401.

//go:linkname entersyscallblock runtime.entersyscallblock
func entersyscallblock()

//go:linkname exitsyscall runtime.exitsyscall
func exitsyscall()

// blockingSyscall makes a system call that is expected to sleep. No argument may point into a stack.
//
// The runtime expects an ordinary system call to return soon, and its monitor thread checks on the caller every 20 µs at
// first. That costs about fifty context switches for each sleep. The epoll driver avoids them by waiting in the
// runtime's poller, but a ring belongs to one thread, so there each event would have to wake a second one.
//
// The stack must not grow, and no instrumentation may run, until exitsyscall returns.
//
//go:nosplit
//go:norace
func blockingSyscall(number, a1, a2, a3, a4 uintptr) syscall.Errno {
	entersyscallblock()
	_, _, errno := syscall.RawSyscall6(number, a1, a2, a3, a4, 0, 0)
	exitsyscall()

	return errno
}
