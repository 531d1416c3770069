package blockd

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"colloid.net/volumed/blockd/replica"
)

// Export writes the device of the replica in a directory to a new file, which then holds an ext4 file system as a power cut
// would leave it. It needs no other host and no daemon, and only reads the directory.
//
// If sectors fail their checksums, it keeps the file and returns an error that names the first.
func Export(directory, path string) error {
	files, err := openFiles(directory, os.O_RDONLY)
	if err != nil {
		return fmt.Errorf("open the replica: %w", err)
	}
	defer files.close()

	output, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer output.Close()

	bad, err := exportTo(files, output)
	if err != nil {
		return errors.Join(fmt.Errorf("export %s: %w", directory, err), os.Remove(path))
	}
	if len(bad) > 0 {
		return fmt.Errorf("%s is written, but %d of its sectors are damaged, the first at byte %d: prefer another host's replica",
			path, len(bad), bad[0])
	}

	return nil
}

func exportTo(files *replicaFiles, output *os.File) (bad []int64, err error) {
	size, bad, err := replica.Export(files.store(), file{output})
	if err != nil {
		return nil, err
	}
	if err := output.Truncate(size); err != nil {
		return nil, err
	}
	return bad, output.Sync()
}

// lock keeps an export and a running replica from using the same files, until they are closed.
func (f *replicaFiles) lock() error {
	err := f.checkpoint.control(func(fd int) error { return unix.Flock(fd, unix.LOCK_EX|unix.LOCK_NB) })
	if errors.Is(err, unix.EWOULDBLOCK) {
		return errors.New("another blockd is using it; an export needs Colloid to be stopped on this host")
	}
	return nil // a file system without locks, such as a rescue mount, still works
}
