package holder

import (
	"encoding/binary"
	"errors"
	"io"
	"math"
	"os"

	"golang.org/x/sys/unix"
)

const (
	// ExtentSize is the unit in which blockd tracks the changes to a device, in bytes.
	ExtentSize = 256 << 10
	// UnknownVersion is the version of an extent that may differ from that of any other view.
	UnknownVersion = math.MaxUint64

	versionsBytesMax = 8 + 8*(4<<40)/ExtentSize // those of the largest device
)

// Versions describes the device of a view. If two views have the same Epoch, and the same known version of an extent, they
// have the same data there.
type Versions struct {
	Epoch   uint64
	Extents []uint64
}

// File returns the versions in an anonymous file, because they do not fit in a message.
func (v *Versions) File() (*os.File, error) {
	fd, err := unix.MemfdCreate("versions", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, err
	}

	file := os.NewFile(uintptr(fd), "versions")
	err = errors.Join(binary.Write(file, binary.LittleEndian, v.Epoch), binary.Write(file, binary.LittleEndian, v.Extents))
	if err != nil {
		file.Close()
		return nil, err
	}

	return file, nil
}

// readVersions decodes and closes the result of File. It returns nil if that is unreadable.
func readVersions(fd int) *Versions {
	file := os.NewFile(uintptr(fd), "versions")
	defer file.Close()

	raw, err := io.ReadAll(io.NewSectionReader(file, 0, versionsBytesMax))
	if err != nil || len(raw) < 8 {
		return nil
	}

	v := &Versions{Epoch: binary.LittleEndian.Uint64(raw), Extents: make([]uint64, len(raw)/8-1)}
	for i := range v.Extents {
		v.Extents[i] = binary.LittleEndian.Uint64(raw[8+8*i:])
	}
	return v
}
