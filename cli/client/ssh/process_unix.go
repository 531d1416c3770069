//go:build unix

package ssh

import (
	"os/exec"
	"syscall"
)

// uninterruptible returns a command that ignores the terminal's signals, because the CLI needs its connection to
// forward them and to clean up. A process group of its own would keep ssh from asking for a password.
func uninterruptible(program string, arguments []string) *exec.Cmd {
	const script = `trap '' INT QUIT HUP; exec "$@"`
	return exec.Command("/bin/sh", append([]string{"-c", script, "sh", program}, arguments...)...)
}

// putInBackground keeps a command from the terminal's input. In the foreground, sudo-rs consumes the answers that the operator has typed ahead.
func putInBackground(command *exec.Cmd) { command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} }
