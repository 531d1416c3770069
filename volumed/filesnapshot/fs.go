package filesnapshot

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/fence"
	"colloid.net/ipc/volumepb"
)

func fd(f *os.File) int { return int(f.Fd()) }

// openAt opens an entry of a directory. O_NONBLOCK keeps a FIFO that was swapped in from blocking the call.
func openAt(directory *os.File, name string, flags int) (*os.File, error) {
	how := unix.OpenHow{
		Flags:   uint64(flags | unix.O_CLOEXEC | unix.O_NOFOLLOW | unix.O_NONBLOCK | unix.O_NOCTTY),
		Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_SYMLINKS | unix.RESOLVE_NO_XDEV,
	}
	if flags&unix.O_CREAT != 0 {
		how.Mode = 0o600
	}

	n, err := unix.Openat2(fd(directory), name, &how)
	if err != nil {
		return nil, os.NewSyscallError("open", err)
	}

	return os.NewFile(uintptr(n), name), nil
}

// dataRanges calls visit for each part of the first size bytes of a file that is not a hole.
func dataRanges(file *os.File, size int64, visit func(offset, length int64) error) error {
	for end := int64(0); end < size; {
		start, err := unix.Seek(fd(file), end, unix.SEEK_DATA)
		if err == nil {
			end, err = unix.Seek(fd(file), start, unix.SEEK_HOLE)
		}

		dataBeyondSize := err == nil && start >= size
		if err == unix.ENXIO || dataBeyondSize { // only a hole is left
			return nil
		}
		if err != nil {
			return os.NewSyscallError("lseek", err)
		}

		end = max(end, start+1) // a running workload may punch a hole between the two calls
		if err := visit(start, min(end, size)-start); err != nil {
			return err
		}
	}

	return nil
}

// copyFile copies a file with its holes, calling check between pieces. It reports whether it could use a reflink.
func copyFile(to, from *os.File, size int64, check func(size int64) error) (reflink bool, err error) {
	if unix.IoctlFileClone(fd(to), fd(from)) == nil {
		return true, nil
	}
	if err := to.Truncate(size); err != nil {
		return false, err
	}

	return false, dataRanges(from, size, func(offset, length int64) error {
		for _, file := range []*os.File{from, to} {
			if _, err := file.Seek(offset, io.SeekStart); err != nil {
				return err
			}
		}

		for length > 0 {
			piece := min(length, 16<<20)
			if err := check(piece); err != nil {
				return err
			}
			if _, err := io.CopyN(to, from, piece); err != nil {
				return fmt.Errorf("copy the file: %w", err)
			}
			length -= piece
		}

		return nil
	})
}

func readXattrs(file *os.File, buffer []byte) ([]*volumepb.Xattr, error) {
	n, err := unix.Flistxattr(fd(file), buffer)
	if err == unix.ENOTSUP {
		return nil, nil
	} else if err != nil {
		return nil, os.NewSyscallError("listxattr", err)
	}

	var xattrs []*volumepb.Xattr
	for _, name := range slices.Sorted(strings.SplitSeq(string(buffer[:n]), "\x00")) {
		if name == xattrCapability { // never restored, but an export must be able to report it
			xattrs = append(xattrs, &volumepb.Xattr{Name: []byte(name)})
		}
		if !allowedXattr(name) {
			continue
		}
		n, err = unix.Fgetxattr(fd(file), name, buffer)
		if err != nil {
			return nil, fmt.Errorf("read the attribute %q: %w", name, err)
		}

		xattrs = append(xattrs, &volumepb.Xattr{Name: []byte(name), Value: mapXattr(name, buffer[:n], fence.InnerID)})
	}

	return xattrs, nil
}

// mapXattr returns a copy of an attribute's value. If that is an ACL, the IDs in it are converted.
func mapXattr(name string, value []byte, convert func(id uint32) uint32) []byte {
	value = bytes.Clone(value)
	if name == fence.AccessACL || name == fence.DefaultACL {
		fence.MapACL(value, convert)
	}
	return value
}

// From linux/btrfs.h. Neither request needs CAP_SYS_ADMIN, and rmdir removes an empty subvolume.
const (
	btrfsSnapshotCreate  = 0x50009401
	btrfsSubvolumeCreate = 0x5000940e
	btrfsRootInode       = 256
	btrfsStubInode       = 2 // stands for a nested subvolume in a snapshot
)

func btrfsCreate(request uintptr, path string, source int) error {
	parent, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer parent.Close()

	arguments := struct {
		fd   int64
		name [4088]byte
	}{fd: int64(source)}

	copy(arguments.name[:], filepath.Base(path))
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, parent.Fd(), request, uintptr(unsafe.Pointer(&arguments))); errno != 0 {
		return &fs.PathError{Op: "create subvolume", Path: path, Err: errno}
	}

	return nil
}

func fileSystem(path string) int64 {
	var stat unix.Statfs_t
	_ = unix.Statfs(path, &stat) // an unknown type selects the slowest method
	return stat.Type
}

// MakeRoot creates the root of a tree, as a subvolume on btrfs.
func MakeRoot(path string) error {
	if fileSystem(filepath.Dir(path)) == unix.BTRFS_SUPER_MAGIC {
		if err := btrfsCreate(btrfsSubvolumeCreate, path, 0); err == nil {
			return os.Chmod(path, 0o700)
		}
	}
	return os.Mkdir(path, 0o700)
}

// tracksMmap reports whether a store through mmap to a clean page updates ctime on a file system. On tmpfs it does not.
func tracksMmap(magic int64) bool {
	return slices.Contains([]int64{unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC,
		unix.F2FS_SUPER_MAGIC, unix.OVERLAYFS_SUPER_MAGIC}, magic)
}

// HasData reports whether any volume of a tree has an entry. An unreadable volume counts as having one.
func HasData(path string) bool {
	root, err := os.Open(path)
	if err != nil {
		return !errors.Is(err, fs.ErrNotExist)
	}
	defer root.Close()

	volumes, err := root.Readdirnames(0)
	if err != nil {
		return true
	}

	return slices.ContainsFunc(volumes, func(name string) bool {
		if !validPath(name) {
			return false
		}

		volume, err := openAt(root, name, unix.O_DIRECTORY)
		if err != nil {
			return true
		}
		defer volume.Close()

		entries, err := volume.ReadDir(64)
		if err != nil {
			return err != io.EOF
		}
		return slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Type() != fs.ModeSocket })
	})
}
