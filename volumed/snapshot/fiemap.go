package snapshot

import (
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

// From linux/fiemap.h.
const (
	fiemapRequest   = 0xc020660b // FS_IOC_FIEMAP
	fiemapLast      = 0x1
	fiemapUnwritten = 0x800
)

// mapping says where on the device a part of a file is, in bytes. It is struct fiemap_extent.
type mapping struct {
	logical, physical, length int64
	_                         [2]uint64
	flags                     uint32
	_                         [3]uint32
}

func (m mapping) end() int64 { return m.logical + m.length }

// mappingsOf returns the mappings of a file in ascending order, or nil if the file system does not tell.
func mappingsOf(file *os.File) (all []mapping) {
	const batch = 64
	for start := int64(0); ; start = all[len(all)-1].end() {
		query := struct {
			start, length       int64
			_, mapped, count, _ uint32
			mappings            [batch]mapping
		}{start: start, length: fileSizeMax, count: batch}

		_, _, errno := unix.Syscall(unix.SYS_IOCTL, file.Fd(), fiemapRequest, uintptr(unsafe.Pointer(&query)))
		if errno != 0 {
			return nil
		}

		all = append(all, query.mappings[:query.mapped]...)
		if query.mapped < batch {
			return all
		}
	}
}
