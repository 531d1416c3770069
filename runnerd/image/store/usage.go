package store

import (
	"encoding/binary"
	"io"

	"golang.org/x/sys/unix"
)

const (
	// openDepthMax bounds the descriptors and the buffers of one measurement. Deeper directories do not stay open.
	openDepthMax = 64
	direntBuffer = 2048
)

// Usage is like Written for any directory. A container chooses the files, so its memory does not depend on their number.
// It needs only 16 bytes for each level of a deep tree.
func Usage(directory string) (bytes, inodes uint64) {
	var u usage
	u.add(unix.AT_FDCWD, directory, 0)
	return u.bytes, u.inodes
}

type usage struct {
	bytes, inodes uint64
	buffers       [][]byte // by depth
}

// count counts one file, and returns its descriptor if it is a directory, or else -1. It follows no link.
func (u *usage) count(parent int, name string) (directory int) {
	var stat unix.Stat_t
	if unix.Fstatat(parent, name, &stat, unix.AT_SYMLINK_NOFOLLOW) != nil {
		return -1
	}

	u.bytes += uint64(stat.Blocks) * 512 / max(1, linksOf(&stat))
	u.inodes++
	if stat.Mode&unix.S_IFMT != unix.S_IFDIR {
		return -1
	}
	return openBelow(parent, name)
}

// add counts a file and all below it. It skips what it cannot read.
func (u *usage) add(parent int, name string, depth int) {
	directory := u.count(parent, name)
	if directory < 0 {
		return
	}
	if depth == openDepthMax {
		u.addDeep(directory)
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

// bookmark is the place in a closed directory at which a walk goes on.
type bookmark struct {
	inode  uint64
	offset int64
}

// addDeep counts all below a directory, and closes it. It keeps one directory open, and returns from that through "..", so it
// gives up if the directory has been moved meanwhile. That is why add does not work in this way.
func (u *usage) addDeep(directory int) {
	defer func() { unix.Close(directory) }()

	buffer := make([]byte, direntBuffer)
	var ancestors []bookmark
	for {
		next, offset := u.countUntilDirectory(directory, buffer)
		if next >= 0 {
			ancestors = append(ancestors, bookmark{inodeOf(directory), offset})
		} else if last := len(ancestors) - 1; last >= 0 {
			next = ancestors[last].openFrom(directory)
			ancestors = ancestors[:last]
		}
		if next < 0 {
			return
		}

		unix.Close(directory)
		directory = next
	}
}

// countUntilDirectory counts the next entries of a directory, up to the first subdirectory. It returns the descriptor of that
// one and the offset of the following entry, or -1 at the end.
func (u *usage) countUntilDirectory(directory int, buffer []byte) (child int, offset int64) {
	const offsetAt, lengthAt = 8, 16 // in a linux_dirent64; see getdents(2)

	for {
		size, err := unix.ReadDirent(directory, buffer)
		if err != nil || size == 0 {
			return -1, 0
		}

		for rest := buffer[:size]; len(rest) > 0; {
			entry := rest[:binary.NativeEndian.Uint16(rest[lengthAt:])]
			rest = rest[len(entry):]

			_, _, names := unix.ParseDirent(entry, 1, nil)
			if len(names) == 0 {
				continue // it is "." or ".."
			}

			child = u.count(directory, names[0])
			if child >= 0 {
				return child, int64(binary.NativeEndian.Uint64(entry[offsetAt:]))
			}
		}
	}
}

// openFrom returns the descriptor of a directory's parent, at the bookmark, or -1 if the bookmark is another directory's.
func (b bookmark) openFrom(child int) (parent int) {
	parent = openBelow(child, "..")
	if parent < 0 {
		return -1
	}

	_, err := unix.Seek(parent, b.offset, io.SeekStart)
	if err != nil || inodeOf(parent) != b.inode {
		unix.Close(parent)
		return -1
	}
	return parent
}

// openBelow returns the descriptor of a directory, or -1.
func openBelow(parent int, name string) int {
	directory, err := unix.Openat(parent, name, unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1
	}
	return directory
}

func inodeOf(descriptor int) uint64 {
	var stat unix.Stat_t
	_ = unix.Fstat(descriptor, &stat) // it is open
	return stat.Ino
}

// linksOf returns the number of names that share a file's blocks.
func linksOf(stat *unix.Stat_t) uint64 {
	if stat.Mode&unix.S_IFMT == unix.S_IFDIR {
		return 1
	}
	return uint64(stat.Nlink) //nolint:unconvert // its type differs between architectures
}
