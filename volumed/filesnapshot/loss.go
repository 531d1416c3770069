package filesnapshot

import (
	"context"
	"fmt"
	"io/fs"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/blocks"
)

// DescribeLoss names the files below root that use lost blocks of their device. The log gets all names, and the result the first few.
// Nothing else may change the file system meanwhile.
func DescribeLoss(ctx context.Context, root string, lost blocks.Set) string {
	const namesMax = 20

	var names []string
	var count int
	var hasUnknown bool
	err := filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		var isAffected bool
		if err == nil && entry.Type().IsRegular() {
			isAffected, err = usesBlocks(path, lost)
		}

		hasUnknown = hasUnknown || err != nil
		if isAffected {
			name := strings.TrimPrefix(path, root)
			slog.Warn("a restored file may have lost data", "path", name)
			count++
			names = append(names, fmt.Sprintf("%.100q", name))[:min(count, namesMax)]
		}
		return ctx.Err()
	})

	text := "the damaged blocks of the backup, which no remaining file uses"
	if count > 0 {
		text = "the damaged blocks of the backup; check " + strings.Join(names, ", ")
	}
	if count > namesMax {
		text += fmt.Sprintf(" and %d more files, which the log of volumed lists", count-namesMax)
	}
	if hasUnknown || err != nil {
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

func usesBlocks(path string, set blocks.Set) (bool, error) {
	file, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return false, err
	}
	defer file.Close()

	const fsIocFiemap = 0xc020660b
	request := fiemap{length: math.MaxUint64}
	request.capacity = uint32(len(request.extents))
	for {
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, file.Fd(), fsIocFiemap, uintptr(unsafe.Pointer(&request))); errno != 0 {
			return false, os.NewSyscallError("fiemap", errno)
		}

		for _, e := range request.extents[:request.mapped] {
			if len(blocks.Range{Offset: e.physical, Length: e.length}.Where(set.Has)) > 0 {
				return true, nil
			}
			request.start = uint64(e.logical + e.length)
		}
		if request.mapped < request.capacity {
			return false, nil
		}
	}
}
