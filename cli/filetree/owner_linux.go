package filetree

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"colloid.net/internal/safepath"
)

// Owner returns the UID:GID of a file, or "" for the container's user if a container has no such IDs.
func Owner(info fs.FileInfo) string {
	stat, ok := info.Sys().(*syscall.Stat_t)
	if !ok || max(stat.Uid, stat.Gid) > math.MaxUint16 {
		return ""
	}

	return fmt.Sprintf("%d:%d", stat.Uid, stat.Gid)
}

// sharedInode identifies a regular file that has several names.
func sharedInode(info fs.FileInfo) (id inode, isShared bool) {
	stat, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return id, false
	}
	return inode{stat.Dev, stat.Ino}, info.Mode().IsRegular() && stat.Nlink > 1
}

// attributeSizeMax is the kernel's limit for a value, and for a list of names.
const attributeSizeMax = 64 << 10

func attributesOf(h *safepath.Handle) (map[string]string, error) {
	path := h.Pinned() // following it ends at the file, even if that is a link
	size, err := unix.Listxattr(path, nil)
	if size == 0 || errors.Is(err, unix.ENOTSUP) {
		return nil, nil
	}

	buffer := make([]byte, attributeSizeMax)
	size, err = unix.Listxattr(path, buffer)
	if err != nil {
		return nil, fmt.Errorf("list the extended attributes: %w", err)
	}

	attributes := map[string]string{}
	for name := range strings.FieldsFuncSeq(string(buffer[:size]), func(r rune) bool { return r == 0 }) {
		size, err := unix.Getxattr(path, name, buffer)
		if errors.Is(err, unix.ENODATA) { // it has just been removed
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("read the extended attribute %q: %w", name, err)
		}
		attributes[name] = string(buffer[:size])
	}
	return attributes, nil
}
