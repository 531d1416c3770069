package ring

import (
	"encoding/binary"
	"io"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
)

// pipeToPass returns a pipe. Tests pass the read end and identify it by writing to the other.
func pipeToPass(t *testing.T) (read, write *os.File) {
	t.Helper()
	read, write, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { read.Close(); write.Close() })
	return read, write
}

func TestDescriptorsArriveWithTheirTags(t *testing.T) {
	helper, meshd := links(t)
	for tag := range uint64(200) {
		read, write := pipeToPass(t)
		if err := helper.SendDescriptor(tag, read); err != nil {
			t.Fatal(err)
		}

		read.Close()
		got, file, err := meshd.ReceiveDescriptor()
		if err != nil || got != tag {
			t.Fatalf("tag %d, %v, expected %d", got, err, tag)
		}

		write.WriteString("x")
		var one [1]byte
		if _, err := file.Read(one[:]); err != nil || one[0] != 'x' {
			t.Fatal("another descriptor arrived")
		}

		file.Close()
		write.Close()
	}

	helper.Close()
	if _, _, err := meshd.ReceiveDescriptor(); err != io.EOF {
		t.Fatalf("after the hang-up: %v", err)
	}
}

// Frames with the wrong length or number of descriptors must not leak descriptors.
// Covers: F133.
func TestHostileDescriptorFramesFailTheLink(t *testing.T) {
	for _, c := range []struct {
		name        string
		length      int
		descriptors int
	}{
		{"no descriptor", 8, 0}, {"two", 8, 2}, {"as many as the kernel takes", 8, 253},
		{"too short", 7, 1}, {"one byte", 1, 1}, {"too long", 9, 1}, {"much too long", 4000, 1},
	} {
		helper, meshd := links(t)
		before := openDescriptors(t)
		read, _ := pipeToPass(t)
		rights := make([]int, c.descriptors)

		for i := range rights {
			rights[i] = int(read.Fd())
		}

		var control []byte
		if c.descriptors > 0 {
			control = unix.UnixRights(rights...)
		}
		if _, _, err := helper.conn.WriteMsgUnix(make([]byte, c.length), control, nil); err != nil {
			t.Fatal(c.name, err)
		}

		_, file, err := meshd.ReceiveDescriptor()
		if c.length > 8 && err == nil { // a valid frame with trailing garbage
			file.Close()
			_, _, err = meshd.ReceiveDescriptor()
		}
		if err != ErrDescriptorFrame || meshd.Err() != ErrDescriptorFrame {
			t.Errorf("%s: %v, link %v", c.name, err, meshd.Err())
		}
		if after := openDescriptors(t); after != before+2 { // allow for the pipe's descriptors
			t.Errorf("%s: %d descriptors were open, now %d", c.name, before, after)
		}
	}
}

// A helper treats any data on the socket as a hangup.
// Covers: F133.
func TestHelperRejectsDescriptors(t *testing.T) {
	helper, meshd := links(t)
	read, write := pipeToPass(t)
	if err := meshd.SendDescriptor(1, read); err != nil {
		t.Fatal(err)
	}

	read.Close()
	helper.WaitHangup()
	helper.Close()
	meshd.Close()
	if _, err := write.Write([]byte("x")); err == nil {
		t.Fatal("the read end is still open")
	}
}

func TestSendDescriptorNeverBlocksForLong(t *testing.T) {
	testenv.Full(t)
	helper, _ := links(t)
	read, _ := pipeToPass(t)
	began := time.Now()
	for range 1 << 20 {
		if helper.SendDescriptor(1, read) != nil {
			break
		}
	}

	if took := time.Since(began); took > 5*descriptorTimeout || helper.Err() == nil {
		t.Fatalf("%v, link %v", took, helper.Err())
	}
	if err := helper.SendDescriptor(1, read); err == nil {
		t.Fatal("sent on a failed link")
	}
}

func TestDescriptorTagIsBigEndian(t *testing.T) {
	helper, meshd := links(t)
	read, _ := pipeToPass(t)
	const tag = 0x0102030405060708
	if err := helper.SendDescriptor(tag, read); err != nil {
		t.Fatal(err)
	}

	var frame [8]byte
	if _, err := io.ReadFull(meshd.conn, frame[:]); err != nil || binary.BigEndian.Uint64(frame[:]) != tag {
		t.Fatalf("%x, %v", frame, err)
	}
}
