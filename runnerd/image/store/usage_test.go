package store

import (
	"errors"
	"os"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
)

func TestUsageCountsFilesBeyondTheLongestPath(t *testing.T) {
	directory := t.TempDir()
	root, err := os.OpenRoot(directory)
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()

	deep := strings.Repeat(strings.Repeat("d", 250)+"/", 20)
	if err := root.MkdirAll(deep, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := root.WriteFile(deep+"file", []byte(strings.Repeat("x", 1<<20)), 0o600); err != nil {
		t.Fatal(err)
	}
	_ = root.Symlink("/usr", "link")

	if _, inodes := Usage(directory); inodes != 23 {
		t.Errorf("got %d inodes, want 23", inodes)
	}
}

func TestUsageCountsATreeOfAnyDepth(t *testing.T) {
	const depth = 2100

	directory := t.TempDir()
	level := openBelow(unix.AT_FDCWD, directory)
	for range depth {
		err := errors.Join(unix.Mkdirat(level, "a", 0o700), unix.Mkdirat(level, "next", 0o700), unix.Symlinkat("/usr", level, "z"))
		if err != nil {
			t.Fatal(err)
		}

		next := openBelow(level, "next")
		unix.Close(level)
		level = next
	}
	unix.Close(level)

	if _, inodes := Usage(directory); inodes != 1+3*depth {
		t.Errorf("got %d inodes, want %d", inodes, 1+3*depth)
	}
}

func TestUsageKeepsNoListOfNames(t *testing.T) {
	testenv.Full(t)
	const names, nameSize = 60_000, 250

	directory := t.TempDir()
	if err := os.WriteFile(directory+"/file", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for i := range names {
		if err := os.Link(directory+"/file", directory+"/"+strings.Repeat("n", nameSize-5)+strconv.Itoa(i)); err != nil {
			t.Fatal(err)
		}
	}

	heap := func() uint64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return stats.HeapAlloc
	}

	var isDone atomic.Bool
	before, peak := heap(), uint64(0)
	go func() {
		Usage(directory)
		isDone.Store(true)
	}()
	for !isDone.Load() {
		peak = max(peak, heap())
	}

	if peak > before+names*nameSize/2 {
		t.Errorf("the heap has grown from %d to %d bytes", before, peak)
	}
}
