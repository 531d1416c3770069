package mountd

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"colloid.net/volumed/holder"
)

// provideImage lets volumed fill a temporary file with the disk image of a backup, and then mounts that file. mountd creates the file
// itself, so that volumed cannot have any other file or device mounted.
func (d *daemon) provideImage(c client, group string) error {
	if err := d.allow("mount a backup for volume " + group); err != nil {
		return err
	}

	image, err := os.OpenFile(d.process.Directory, os.O_RDWR|unix.O_TMPFILE|unix.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer image.Close()

	if err := c.Send(holder.Grant{}, int(image.Fd())); err != nil {
		return err
	}
	if request := <-c.requests; request.Action != holder.Attach {
		return fmt.Errorf("the action %.40q is out of order", request.Action)
	}
	return d.provideAnyView(c, holding{image: image})
}

// holdImage is like hold for the file in stepMountFD. No other process serves that file, so the mount cannot stall.
func holdImage(directory, _ string) error {
	lock, err := os.OpenFile(filepath.Join(directory, fileLock), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer lock.Close()

	if err := unix.FcntlFlock(lock.Fd(), unix.F_SETLK, &unix.Flock_t{Type: unix.F_WRLCK}); err != nil {
		return fmt.Errorf("lock %s: %w", directory, err)
	}

	image := os.NewFile(stepMountFD, "image")
	step := func(name string) stepResult {
		command := self(name, directory, "")
		command.ExtraFiles = []*os.File{image}
		return runStep(command)
	}

	if err := checkBackup(step("check")); err != nil {
		return err
	}
	if err := step("mount").err; err != nil {
		return err
	}

	if json.NewEncoder(os.Stdout).Encode(holder.Grant{}) == nil {
		_, _ = io.Copy(io.Discard, os.Stdin)
	}
	return unmount(directory)
}

// checkBackup fails unless a check has found the file system of a backup consistent.
func checkBackup(check stepResult) error {
	v, err := check.verdict()
	if err != nil || v.Clean {
		return err
	}
	return errors.New("the backup's file system is damaged: choose an earlier backup, or restore this one into a synchronous " +
		"volume, which repairs it")
}
