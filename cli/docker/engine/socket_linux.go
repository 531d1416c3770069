package engine

import (
	"errors"

	"golang.org/x/sys/unix"
)

// isDenied reports whether a socket's permissions keep the user from connecting.
func isDenied(socket string) bool { return errors.Is(unix.Access(socket, unix.W_OK), unix.EACCES) }
