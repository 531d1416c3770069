package console

import "syscall"

// detached returns the attributes of a process that cannot use this one's terminal.
func detached() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGTERM}
}
