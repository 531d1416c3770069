package ssh

import (
	"os/exec"
	"syscall"
)

// uninterruptible returns a command that ignores Ctrl-C, because the CLI needs its connection to forward it and to
// clean up.
func uninterruptible(program string, arguments []string) *exec.Cmd {
	command := exec.Command(program, arguments...)
	command.SysProcAttr = &syscall.SysProcAttr{CreationFlags: syscall.CREATE_NEW_PROCESS_GROUP}
	return command
}

// putInBackground does nothing, because Windows is never a host.
func putInBackground(*exec.Cmd) {}
