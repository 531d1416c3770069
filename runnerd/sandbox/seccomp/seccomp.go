// Package seccomp provides the default-deny syscall filter for all sandboxes. The allow list in list.go is precompiled
// for each architecture. No spec or policy can disable it.
package seccomp

import (
	"fmt"
	"unsafe"

	"golang.org/x/sys/unix"
)

//go:generate go run ./generate

// instruction has the layout of struct sock_filter.
type instruction struct {
	code   uint16
	jt, jf uint8
	k      uint32
}

type program struct {
	length uint16
	filter *instruction
}

// Load sets no_new_privs and irreversibly installs the filter on all threads.
func Load() error {
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("set no_new_privs: %w", err)
	}

	p := program{length: uint16(len(filter)), filter: &filter[0]}
	thread, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, unix.SECCOMP_FILTER_FLAG_TSYNC,
		uintptr(unsafe.Pointer(&p)))
	if errno != 0 {
		return fmt.Errorf("load the system call filter: %w", errno)
	}
	if thread != 0 {
		return fmt.Errorf("load the seccomp filter: thread %d already has a different filter", thread)
	}

	return nil
}
