package sandbox

import (
	"errors"
	"fmt"
	"strings"

	"golang.org/x/sys/unix"
)

// execError describes a failure of execve. The kernel also reports ENOENT for a program that exists, if its interpreter does not.
func execError(path, directory string, err error) error {
	if errors.Is(err, unix.ENOENT) {
		if cause := missingInterpreter(path); cause != "" {
			err = errors.New(cause)
		}
	}
	return fmt.Errorf("execute %s in %s: %w", path, directory, err)
}

// missingInterpreter says why a program has no interpreter. It returns "" if the program cannot be read.
func missingInterpreter(path string) string {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return ""
	}
	defer unix.Close(fd)

	var start [256]byte // as much as the kernel examines
	n, err := unix.Read(fd, start[:])
	if err != nil {
		return ""
	}

	line, _, _ := strings.Cut(string(start[:n]), "\n")
	switch {
	case !strings.HasPrefix(line, "#!"):
		return "the image lacks the program's dynamic loader, so the program may be built for another distribution"
	case strings.HasSuffix(line, "\r"):
		return "the script has Windows line endings (CRLF), so its interpreter cannot be found"
	default:
		return fmt.Sprintf("the interpreter in the script's first line, %.60q, cannot be found", line)
	}
}
