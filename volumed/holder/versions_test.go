package holder

import (
	"testing"

	"golang.org/x/sys/unix"
)

func FuzzVersions(f *testing.F) {
	f.Add([]byte("short"))
	f.Add(make([]byte, 27))

	f.Fuzz(func(t *testing.T, raw []byte) {
		fd, err := unix.MemfdCreate("versions", unix.MFD_CLOEXEC)
		if err != nil {
			t.Fatal(err)
		}
		unix.Write(fd, raw)

		if v := readVersions(fd); v != nil && 8+8*len(v.Extents) > len(raw) {
			t.Fatalf("%d bytes hold %d versions", len(raw), len(v.Extents))
		}
	})
}
