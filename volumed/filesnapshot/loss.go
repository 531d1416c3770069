package filesnapshot

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/blocks"
)

// Loss describes the files that use the lost blocks of their device.
type Loss struct {
	Paths []string // of the first few; the log has all
	Count int
	// Blocks has the lost blocks that files use. The others are free, or belong to the file system itself.
	Blocks blocks.Set
	// IsPartial is set if some files could not be examined.
	IsPartial bool

	unlisted []string // the directories that use lost blocks, and whatever could not be examined
}

// WithDirectories also names the directories that have lost entries, and the files that could not be examined.
func (l Loss) WithDirectories() Loss {
	for _, path := range slices.Compact(l.unlisted) {
		l.add(path)
	}
	return l
}

func (l *Loss) add(path string) {
	const pathsMax = 20

	slog.Warn("a file has lost data to damaged sectors", "path", path)
	l.Count++
	l.Paths = append(l.Paths, path)[:min(l.Count, pathsMax)]
}

// Files names the files.
func (l *Loss) Files() string {
	var names []string
	for _, path := range l.Paths {
		names = append(names, fmt.Sprintf("%.200q", path))
	}

	text := strings.Join(names, ", ")
	if more := l.Count - len(names); more > 0 {
		text += fmt.Sprintf(" and %d more files, which the log of volumed lists", more)
	}
	return text
}

// FindLoss examines the regular files below root. It reads none of their data. Nothing else may change the file system meanwhile.
func FindLoss(ctx context.Context, root string, lost blocks.Set) Loss {
	loss := Loss{Blocks: blocks.Set{}}
	err := filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		var used []blocks.Range
		if err == nil && entry.Type().IsRegular() {
			used, err = blocksAt(path, lost)
		}

		if err != nil || (entry.IsDir() && mayUse(path, lost)) {
			loss.unlisted = append(loss.unlisted, cmp.Or(strings.TrimPrefix(path, root), "/"))
		}

		loss.IsPartial = loss.IsPartial || err != nil
		if len(used) > 0 {
			loss.add(strings.TrimPrefix(path, root))
		}
		for _, run := range used {
			loss.Blocks.Add(run)
		}
		return ctx.Err()
	})

	loss.IsPartial = loss.IsPartial || err != nil
	return loss
}

// DescribeLoss is like FindLoss for a restored backup, and returns a phrase for the operator.
func DescribeLoss(ctx context.Context, root string, lost blocks.Set) string {
	loss := FindLoss(ctx, root, lost)
	text := "the damaged blocks of the backup, which no remaining file uses"
	if loss.Count > 0 {
		text = "the damaged blocks of the backup; check " + loss.Files()
	}
	if loss.IsPartial {
		text += "; some files could not be examined"
	}
	return text
}

// fiemap is the argument of FS_IOC_FIEMAP; see linux/fiemap.h.
type fiemap struct {
	start, length          uint64
	_, mapped, capacity, _ uint32
	extents                [64]struct {
		logical, physical, length int64
		_                         [32]byte
	}
}

func mayUse(path string, set blocks.Set) bool {
	used, err := blocksAt(path, set)
	return err != nil || len(used) > 0
}

func blocksAt(path string, set blocks.Set) ([]blocks.Range, error) {
	file, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	return blocksOf(file, set)
}

// blocksOf returns those of some blocks that a file or a directory uses.
func blocksOf(file *os.File, set blocks.Set) (used []blocks.Range, err error) {
	if len(set) == 0 {
		return nil, nil
	}

	const fsIocFiemap = 0xc020660b
	request := fiemap{length: math.MaxUint64}
	request.capacity = uint32(len(request.extents))
	for {
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, file.Fd(), fsIocFiemap, uintptr(unsafe.Pointer(&request))); errno != 0 {
			return nil, os.NewSyscallError("fiemap", errno)
		}

		for _, e := range request.extents[:request.mapped] {
			used = append(used, blocks.Range{Offset: e.physical, Length: e.length}.Where(set.Has)...)
			request.start = uint64(e.logical + e.length)
		}
		if request.mapped < request.capacity {
			return used, nil
		}
	}
}
