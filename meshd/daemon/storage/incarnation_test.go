package storage

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

func (f *fixture) damageIncarnation(t *testing.T, change func([]byte) []byte) {
	for _, name := range incarnationSlots {
		f.damage(t, name, change)
	}
}

func (f *fixture) removeIncarnation() {
	for _, name := range incarnationSlots {
		os.Remove(f.file(name))
	}
}

// rootsDisk is an ext4 that root has filled, so that freed blocks are of no use to others.
type rootsDisk struct{ disk }

func (rootsDisk) Create(string) (diskFile, error) { return nil, unix.ENOSPC }

func TestACellKeepsItsIDOnAFullDiskAndWithATornSlot(t *testing.T) {
	start := func(on disk) Loaded {
		d, loaded, err := openDisk(on, "", "machine", Options{})
		if err != nil {
			t.Fatal(err)
		}
		d.Close()
		return loaded
	}

	memory := newMemoryDisk()
	last := start(memory)
	for _, torn := range incarnationSlots {
		memory.Overwrite(torn, make([]byte, len(memory.live[torn].data)))
		next := start(rootsDisk{memory})
		if next.Self != last.Self || next.Incarnation != last.Incarnation+1 {
			t.Fatalf("run %d of cell %v follows run %d of %v", next.Incarnation, next.Self, last.Incarnation, last.Self)
		}
		last = next
	}
}
