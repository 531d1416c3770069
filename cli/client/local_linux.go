package client

import (
	"errors"

	"colloid.net/cli/client/paths"
	"golang.org/x/sys/unix"
)

// ServiceInstalled reports whether systemd manages the system cell on this host.
func ServiceInstalled() bool {
	return unix.Access(paths.SystemHelperSockets, unix.F_OK) == nil && unix.Access("/run/systemd/system", unix.F_OK) == nil
}

// accessDenied reports whether the socket's permissions keep the user from connecting.
func accessDenied(socket string) bool { return errors.Is(unix.Access(socket, unix.W_OK), unix.EACCES) }
