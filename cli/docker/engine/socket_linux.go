package engine

import (
	"errors"
	"io/fs"
	"syscall"

	"golang.org/x/sys/unix"
)

// isDenied reports whether a socket's permissions keep the user from connecting.
func isDenied(socket string) bool { return errors.Is(unix.Access(socket, unix.W_OK), unix.EACCES) }

// hasNoSubdirectory needs no permission to read the directory. It reports false on a file system that does not count their links.
func hasNoSubdirectory(directory fs.FileInfo) bool {
	return directory.Sys().(*syscall.Stat_t).Nlink == 2
}
