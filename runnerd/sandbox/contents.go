package sandbox

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// The contents of a container's files travel in a memfd, and never through the heap of the monitor or of a stage. Those
// processes share the container's memory limit, whereas the pages of a memfd are charged to runnerd, which has written them.

// PackContents returns a file that holds the contents of c.Files, one after the other.
func (c *Config) PackContents() (*os.File, error) {
	var contents [][]byte
	for _, f := range c.Files {
		contents = append(contents, f.Content)
	}
	return inMemory(contents...)
}

// inMemory returns a file with some parts that is on no disk.
func inMemory(parts ...[]byte) (*os.File, error) {
	fd, err := unix.MemfdCreate("colloid-files", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("create a file in memory: %w", err)
	}

	file := os.NewFile(uintptr(fd), "files")
	for _, part := range parts {
		if _, err := file.Write(part); err != nil {
			file.Close()
			return nil, err
		}
	}
	return file, nil
}

// mapContents returns the bytes of a file from inMemory, which are valid until the call of unmap.
func mapContents(file *os.File) (contents []byte, unmap func(), err error) {
	info, err := file.Stat()
	if err != nil {
		return nil, nil, err
	}

	// A mapping cannot be empty.
	mapped, err := unix.Mmap(int(file.Fd()), 0, int(info.Size())+1, unix.PROT_READ, unix.MAP_PRIVATE)
	if err != nil {
		return nil, nil, fmt.Errorf("map the files: %w", err)
	}
	return mapped[:info.Size()], func() { _ = unix.Munmap(mapped) }, nil
}

// unpackContents gives the files of a parsed Config their parts of contents.
func (c *Config) unpackContents(contents []byte) error {
	for n := range c.Files {
		f := &c.Files[n]
		if f.size > len(contents) {
			return errors.New("the contents of the files are incomplete")
		}
		f.Content, contents = contents[:f.size], contents[f.size:]
	}
	return nil
}
