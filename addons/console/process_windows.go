package console

import (
	"syscall"

	"golang.org/x/sys/windows"
)

// detached returns the attributes of a process that cannot use this one's terminal.
func detached() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{CreationFlags: windows.CREATE_NO_WINDOW}
}
