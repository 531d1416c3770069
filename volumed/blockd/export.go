package blockd

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"colloid.net/internal/ratelog"
	"colloid.net/volumed/blockd/replica"
)

// Export writes the device of the replica in a directory to a new file, which then holds an ext4 file system as a power cut
// would leave it. It needs no other host and no daemon, and only reads the directory. snapshot is 0 for the present data, or
// the ID of a snapshot in the volume's undo log.
//
// If the replica is known to lack anything, it keeps the file and returns an error that says what.
func Export(directory, path string, snapshot uint64) error {
	files, err := openRemains(directory)
	if err != nil {
		return fmt.Errorf("open the replica: %w", err)
	}
	defer files.close()

	output, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer output.Close()

	flaws, err := exportTo(files, snapshot, output)
	if err != nil {
		return errors.Join(fmt.Errorf("export %s: %w", directory, err), os.Remove(path))
	}

	if reason, err := os.ReadFile(filepath.Join(directory, fileDamaged)); err == nil {
		flaws = append(flaws, string(reason))
	}
	if len(flaws) > 0 {
		return fmt.Errorf("%s is written, but %s: prefer another host's replica, or else run e2fsck on the file",
			path, strings.Join(flaws, "; "))
	}

	return nil
}

// exportTo returns a phrase for each way in which the result may differ from the volume.
func exportTo(files *replicaFiles, snapshot uint64, output *os.File) (flaws []string, err error) {
	remains, err := replica.Export(files.store(), files.guess(), snapshot, file{File: output})
	if err != nil {
		return nil, err
	}
	if remains.State.Size == 0 {
		return nil, errors.New("the replica has no data")
	}
	if err := output.Truncate(remains.State.Size); err != nil {
		return nil, err
	}

	if bad := remains.Bad; len(bad) > 0 {
		flaws = append(flaws, fmt.Sprintf("%d of its sectors are damaged, the first at byte %d", len(bad), bad[0]))
	}
	if missing := remains.Loss.String(); missing != "" {
		flaws = append(flaws, "the replica lacks "+missing)
	}
	if remains.IsMixed {
		flaws = append(flaws, "the replica was catching up, so it mixes old and new data")
	}
	if remains.IsUntrusted {
		flaws = append(flaws, "the volume's undo log may be incomplete, so some blocks may be from another time")
	}

	return flaws, output.Sync()
}

// lock keeps an export and a running replica from using the same files, until they are closed.
func (f *replicaFiles) lock() error {
	err := f.checkpoint.control("lock", func(fd int) error { return unix.Flock(fd, unix.LOCK_EX|unix.LOCK_NB) })
	if errors.Is(err, unix.EWOULDBLOCK) {
		return errors.New("another blockd is using it; an export needs Colloid to be stopped on this host")
	}
	if err != nil { // a file system without locks, such as a rescue mount, still works
		ratelog.Warn("cannot lock the replica, so nothing keeps a second blockd from using it", "error", err)
	}
	return nil
}
