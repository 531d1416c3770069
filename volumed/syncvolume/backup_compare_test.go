package syncvolume

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"testing"

	"colloid.net/ipc/blocks"
	"colloid.net/volumed/holder"
)

type memoryDevice struct {
	data    []byte
	written int // blocks
}

// deviceOf returns a device with a block for each letter. A dot stands for zeros.
func deviceOf(letters string) *memoryDevice {
	d := &memoryDevice{}
	for _, letter := range []byte(letters) {
		d.data = append(d.data, bytes.Repeat([]byte{letter - '.'}, blocks.Size)...)
	}
	return d
}

func (d *memoryDevice) ReadAt(p []byte, offset int64) (int, error) {
	return copy(p, d.data[offset:]), nil
}

func (d *memoryDevice) WriteAt(p []byte, offset int64) (int, error) {
	d.written += len(p) / blocks.Size
	return copy(d.data[offset:], p), nil
}

func (d *memoryDevice) Zero(offset, length int64) error {
	clear(d.data[offset:min(offset+length, int64(len(d.data)))])
	return nil
}

func TestARestoreWritesOnlyTheBlocksThatDiffer(t *testing.T) {
	const (
		saved    = "abc.ef."
		prepared = "aXcXe"
		stopped  = "aXYXe.Y"
		size     = int64(len(saved)) * blocks.Size
	)

	stream := func() *bytes.Buffer {
		var b bytes.Buffer
		w := blocks.NewWriter(&b, size)
		w.Put(0, deviceOf(saved).data)
		w.Finish()
		return &b
	}

	snapshot := zeroPadded{deviceOf(prepared), int64(len(prepared)) * blocks.Size}
	changed := blocks.Set{}
	changed.Add(blocks.Range{Offset: blocks.Size, Length: size - blocks.Size})

	for _, fits := range []bool{true, false} {
		file, _ := os.Create(t.TempDir() + "/staged")
		staged := &stagedDisk{file: file, size: size, differing: blocks.Set{}}
		defer staged.discard()

		covered, err := staged.receiver(snapshot, func() bool { return fits }).Read(stream())
		staged.covered = covered
		if err != nil || staged.differingBytes != 2*blocks.Size || (staged.file != nil) != fits {
			t.Fatalf("got %+v, %v", staged, err)
		}

		device := deviceOf(stopped)
		if fits {
			err = staged.apply(device, snapshot, changed)
		} else {
			receiver := receiverFor(device, nil)
			receiver.Size = size
			covered, err = receiver.Read(stream())
			err = errors.Join(err, finishImage(device, covered, size))
		}
		if isEqual := bytes.Equal(device.data, deviceOf(saved).data); err != nil || !isEqual || device.written != 3 {
			t.Errorf("with kept blocks = %v: %v, %d blocks written, equal = %v", fits, err, device.written, isEqual)
		}
	}
}

func TestARestoredJournalKeepsItsSpace(t *testing.T) {
	const size, journalSize = 16 << 20, 4 << 20
	path := t.TempDir() + "/image"
	output, err := exec.Command("/sbin/mkfs.ext4", "-q", "-b", "4096", "-J", "size=4", path, "16M").CombinedOutput()
	if errors.Is(err, os.ErrNotExist) {
		t.Skip("needs the Debian package e2fsprogs")
	} else if err != nil {
		t.Fatalf("%v: %s", err, output)
	}

	device := &memoryDevice{}
	device.data, _ = os.ReadFile(path)
	if err := finishImage(device, blocks.Set{}, size); err != nil || device.written < journalSize/holder.ExtentSize {
		t.Errorf("%d blocks are written, %v; want one in each extent of the journal", device.written, err)
	}
}

func FuzzParseJournal(f *testing.F) {
	f.Add(append(make([]byte, 1024+0x10c), append([]byte{0x0a, 0xf3, 9}, make([]byte, 60)...)...))
	f.Fuzz(func(t *testing.T, block []byte) {
		for _, r := range parseJournal(block, 1<<30) {
			if !r.Fits(1 << 30) {
				t.Errorf("got %+v", r)
			}
		}
	})
}
