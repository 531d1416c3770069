package fuse

import (
	"encoding/binary"
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

// flushingDevice answers each flush with the next of its results.
type flushingDevice struct {
	Device
	results chan error
}

func (d flushingDevice) Flush() error { return <-d.results }

// A reply can carry the result of a flush only if it has waited for it.
func TestFsyncWaitsForTheDevice(t *testing.T) {
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}

	kernel, connection := os.NewFile(uintptr(ends[0]), "kernel"), os.NewFile(uintptr(ends[1]), "fuse")
	defer kernel.Close()
	defer connection.Close()

	device := flushingDevice{results: make(chan error)}
	go Serve(connection, make([]byte, MemorySize), device)

	for i, c := range []struct {
		flushed error
		want    unix.Errno
	}{{nil, 0}, {errors.New("no majority"), unix.EIO}} {
		request := make([]byte, inHeaderSize+16)
		order.PutUint32(request[4:], opFsync)
		order.PutUint64(request[8:], uint64(i+1))
		if _, err := kernel.Write(request); err != nil {
			t.Fatal(err)
		}

		go func() { device.results <- c.flushed }()
		reply := make([]byte, outHeaderSize)
		if _, err := kernel.Read(reply); err != nil {
			t.Fatal(err)
		}

		if got := unix.Errno(-int32(order.Uint32(reply[4:]))); got != c.want {
			t.Errorf("the flush returned %v, and fsync got errno %d, want %d", c.flushed, got, c.want)
		}
	}
}

func TestReadsAndWritesLeaveASlotForAFlush(t *testing.T) {
	raw, err := make(slot, slotSize).execute(opInit, nil)
	if err != nil {
		t.Fatal(err)
	}

	var reply initReply
	if _, err := binary.Decode(raw[outHeaderSize:], order, &reply); err != nil || reply.MaxBackground >= slots {
		t.Errorf("the kernel may send %d requests for %d slots, %v", reply.MaxBackground, slots, err)
	}
}
