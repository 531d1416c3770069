package store

import (
	"syscall"
	"testing"
)

// badFirstPage is a file with a bad sector in its first page. As in Linux, only a write of that whole page needs no read.
type badFirstPage struct {
	File
	size     int64
	isHealed bool
}

func (f *badFirstPage) Read(_ []byte, offset int64) error {
	if offset < f.size && !f.isHealed {
		return syscall.EIO
	}
	return nil
}

func (f *badFirstPage) Write(p []byte, offset int64) error {
	if offset == 0 && int64(len(p)) >= f.size {
		f.isHealed = true
	}
	return f.Read(nil, offset)
}

func TestAWriteRepairsABadPageOfAnySize(t *testing.T) {
	for _, size := range []int64{4 << 10, 16 << 10, 64 << 10} {
		file := Files{PageSize: size, Probe: func() error { return nil }}.tolerant(&badFirstPage{size: size})
		if err := file.Write(make([]byte, 4<<10), size-4<<10); err != nil {
			t.Errorf("with pages of %d bytes: %v", size, err)
		}
		if lostNeighbors := size > 4<<10; file.hasCleared.Load() != lostNeighbors {
			t.Errorf("with pages of %d bytes, a repair of the other blocks is requested: %v", size, !lostNeighbors)
		}
	}
}
