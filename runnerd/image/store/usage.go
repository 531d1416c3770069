package store

import (
	"golang.org/x/sys/unix"
)

const (
	// usageDepthMax bounds the descriptors and the buffers of one measurement. Deeper files do not count.
	usageDepthMax = 2048
	direntBuffer  = 2048
)

// Usage is like Written for any directory. A container chooses the files, so its memory does not depend on their number.
func Usage(directory string) (bytes, inodes uint64) {
	var u usage
	u.add(unix.AT_FDCWD, directory, 0)
	return u.bytes, u.inodes
}

type usage struct {
	bytes, inodes uint64
	buffers       [][]byte // by depth
}

// add counts a file and all below it. It follows no link, and skips what it cannot read.
func (u *usage) add(parent int, name string, depth int) {
	var stat unix.Stat_t
	if unix.Fstatat(parent, name, &stat, unix.AT_SYMLINK_NOFOLLOW) != nil {
		return
	}

	u.bytes += uint64(stat.Blocks) * 512 / max(1, linksOf(&stat))
	u.inodes++
	if stat.Mode&unix.S_IFMT != unix.S_IFDIR || depth == usageDepthMax {
		return
	}

	directory, err := unix.Openat(parent, name, unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return
	}
	defer unix.Close(directory)

	if depth == len(u.buffers) {
		u.buffers = append(u.buffers, make([]byte, direntBuffer))
	}

	var names []string
	for {
		size, err := unix.ReadDirent(directory, u.buffers[depth])
		if err != nil || size == 0 {
			return
		}

		_, _, names = unix.ParseDirent(u.buffers[depth][:size], -1, names[:0])
		for _, child := range names {
			u.add(directory, child, depth+1)
		}
	}
}

// linksOf returns the number of names that share a file's blocks.
func linksOf(stat *unix.Stat_t) uint64 {
	if stat.Mode&unix.S_IFMT == unix.S_IFDIR {
		return 1
	}
	return uint64(stat.Nlink) //nolint:unconvert // its type differs between architectures
}
