package procfs

import (
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

func TestADeletedFileCountsWhileItIsOpenOrMapped(t *testing.T) {
	const size = 4 << 20
	directory := t.TempDir()
	held := func() uint64 {
		inOverlay, beside := DeletedFiles([]int{os.Getpid()}, directory)
		return inOverlay + beside
	}

	file, err := os.Create(filepath.Join(directory, "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()

	if _, err := file.Write(make([]byte, size)); err != nil {
		t.Fatal(err)
	}
	mapped, err := unix.Mmap(int(file.Fd()), 0, size, unix.PROT_READ, unix.MAP_SHARED)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Munmap(mapped)

	before := held()
	os.Remove(file.Name())
	if bytes := held() - before; bytes < size || bytes >= 2*size {
		t.Errorf("the open file counts with %d bytes", bytes)
	}

	// Only a privileged process can follow the links to mapped files.
	file.Close()
	links, _ := filepath.Glob("/proc/self/map_files/*")
	if _, err := os.Stat(links[0]); err == nil && held()-before < size {
		t.Error("the mapped file does not count")
	}
}
