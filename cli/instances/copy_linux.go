package instances

import (
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// duplicate returns a file for a copy of one of this process's descriptors.
func duplicate(descriptor int, name string) (*os.File, error) {
	fd, err := unix.FcntlInt(uintptr(descriptor), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), name), nil
}

// resolveLinks returns the path of the file that the kernel opens for name.
func resolveLinks(name string) (string, error) {
	place, err := os.OpenFile(name, unix.O_PATH, 0)
	if err != nil {
		return "", err
	}
	defer place.Close()
	return os.Readlink("/proc/self/fd/" + strconv.Itoa(int(place.Fd())))
}
