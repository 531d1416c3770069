package move

import (
	"errors"
	"os"
	"os/exec"

	"golang.org/x/sys/unix"
)

// isDenied reports whether a socket's permissions keep the user from connecting.
func isDenied(socket string) bool { return errors.Is(unix.Access(socket, unix.W_OK), unix.EACCES) }

// detach keeps the terminal's signals from a command, so that only its context ends it.
func detach(command *exec.Cmd) { command.SysProcAttr = &unix.SysProcAttr{Setsid: true} }

// lock keeps all other commands on this host from moving the project in a directory. If the directory cannot be locked at all, the
// holds in the specs still let only one command release the project.
func lock(directory string) (unlock func(), err error) {
	file, err := os.Open(directory)
	if err != nil {
		return func() {}, nil
	}

	if errors.Is(unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB), unix.EWOULDBLOCK) {
		file.Close()
		return nil, errBusy
	}
	return func() { file.Close() }, nil
}
