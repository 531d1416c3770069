package fuse

import (
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"
)

// sharedMemory returns memory like a holder's, and a function that counts the bytes that have pages.
func sharedMemory(t *testing.T) (memory []byte, allocated func() int64) {
	fd, err := unix.MemfdCreate("test", unix.MFD_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Close(fd) })

	unix.Ftruncate(fd, MemorySize)
	memory, err = unix.Mmap(fd, 0, MemorySize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		t.Fatal(err)
	}

	return memory, func() int64 {
		var status unix.Stat_t
		unix.Fstat(fd, &status)
		return status.Blocks * 512
	}
}

func TestSpareSlotsHavePagesOnlyWhileTheyAreNeeded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory, allocated := sharedMemory(t)
		p := newPool()
		for s := range slices.Chunk(memory[:SpareSize], slotSize) {
			p.released <- s
		}
		go p.resize(t.Context().Done())

		busy, home := p.take()
		other, _ := p.take()
		if allocated() < 2*slotSize {
			t.Fatalf("two slots have %d bytes", allocated())
		}

		busy[0], busy[slotSize-1] = 1, 1
		home <- other
		time.Sleep(2 * spareTime)
		if busy[0] != 1 || busy[slotSize-1] != 1 {
			t.Fatal("a slot was released during its request")
		}

		home <- busy
		time.Sleep(2 * spareTime)
		if allocated() >= slotSize {
			t.Errorf("the free slots still have %d bytes", allocated())
		}
	})
}

// slowReads is a device whose reads wait until resume is closed.
type slowReads struct {
	Device
	resume chan struct{}
}

func (d slowReads) Read([]byte, int64) error {
	<-d.resume
	return nil
}

func (slowReads) Flush() error { return nil }

func TestAFlushPassesTheReadsOfThisAndThePreviousProcess(t *testing.T) {
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}

	kernel, connection := os.NewFile(uintptr(ends[0]), "kernel"), os.NewFile(uintptr(ends[1]), "fuse")
	defer kernel.Close()
	defer connection.Close()
	kernel.SetDeadline(time.Now().Add(time.Minute))

	request := func(opcode uint32, id int) []byte {
		raw := make([]byte, inHeaderSize+writeInSize)
		order.PutUint32(raw[4:], opcode)
		order.PutUint64(raw[8:], uint64(id))
		return raw
	}
	nextReply := func() uint64 {
		reply := make([]byte, outHeaderSize)
		if _, err := kernel.Read(reply); err != nil {
			t.Fatal(err)
		}
		return order.Uint64(reply[8:])
	}

	// The previous process has left a read in a spare slot, and another in a reserved one.
	memory, _ := sharedMemory(t)
	copy(memory[requestOffset:], request(opRead, 1))
	copy(memory[SpareSize+requestOffset:], request(opRead, 2))
	device := slowReads{resume: make(chan struct{})}
	go Serve(connection, memory, device)

	for id := 3; id <= backgroundMax; id++ {
		kernel.Write(request(opRead, id))
	}
	kernel.Write(request(opFsync, slots))
	if id := nextReply(); id != slots {
		t.Fatalf("got the reply to request %d", id)
	}

	close(device.resume)
	answered := map[uint64]bool{}
	for range backgroundMax {
		answered[nextReply()] = true
	}
	if len(answered) != backgroundMax {
		t.Errorf("answered only %v", answered)
	}
}
