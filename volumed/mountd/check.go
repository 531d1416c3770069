package mountd

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/ratelog"
	"colloid.net/volumed/holder"
)

const (
	// exitDamaged is the exit status of a step that has failed with errDamaged.
	exitDamaged = 3
	// exitBusy is the same for holder.ErrBusy.
	exitBusy = 4
	// damagedWait is how long a holder that cannot mount a damaged volume stays for a check or a repair. The next holder
	// then tries again.
	damagedWait = time.Minute
)

var errDamaged = errors.New("the file system is damaged")

// markDamage adds errDamaged to the errors with which ext4 rejects what it has read.
func markDamage(err error) error {
	for _, errno := range []error{unix.EUCLEAN, unix.EBADMSG, unix.EINVAL, unix.EROFS, unix.EIO} {
		if errors.Is(err, errno) {
			return fmt.Errorf("%w: %w", errDamaged, err)
		}
	}
	return err
}

// hasErrors reports whether the mounted file system is read-only or has met an error. The count is in
// the superblock, so it survives a move to another host, until e2fsck clears it. Reading it causes no I/O.
func (k *keeper) hasErrors(fs *unix.Statfs_t) bool {
	count, err := k.errorCount.read(ext4Setting(k.loop, "errors_count"))
	if err != nil {
		ratelog.Warn("cannot read the file system's count of errors", "error", err)
	}
	return fs.Flags&unix.ST_RDONLY != 0 || count > 0
}

// noteErrors reports that the file system has errors, and starts a check that changes nothing.
func (k *keeper) noteErrors() {
	if k.isView() || k.report.FileSystem != holder.FileSystemOK {
		return
	}

	k.report.FileSystem = holder.FileSystemErrors
	go func() {
		k.access.busy.Lock()
		defer k.access.busy.Unlock()

		v, err := k.access.check(nil)
		fmt.Fprintf(os.Stderr, "checked the file system after an error: %s%s\n", v.Output, holder.Describe(err))
	}()
}

func (k *keeper) noteVerdict(isClean bool) {
	switch {
	case !isClean:
		k.report.FileSystem = holder.FileSystemCorrupt
	case k.report.FileSystem != holder.FileSystemOK:
		k.report.FileSystem = holder.FileSystemConsistent
	}
}

// check runs e2fsck on a view, until cancel is closed. The caller holds a.busy.
func (a *access) check(cancel <-chan struct{}) (verdict, error) {
	a.hasView.Store(true)
	defer a.hasView.Store(false)

	view := a.holding
	view.OnlyCheck = true
	command, err := view.command(a.directory + viewSuffix)
	if err != nil {
		return verdict{}, err
	}

	input, err := command.StdinPipe()
	if err != nil {
		return verdict{}, fmt.Errorf("start the check: %w", err)
	}

	finished := make(chan struct{})
	defer close(finished)
	go func() {
		select {
		case <-cancel:
			input.Close()
		case <-finished:
		}
	}()

	v, err := runStep(command).verdict()
	if err == nil {
		a.verdicts <- v.Clean
	}
	return v, err
}

func (r stepResult) verdict() (v verdict, err error) {
	if r.err != nil {
		return v, r.err
	}
	if json.Unmarshal([]byte(r.output), &v) != nil {
		return v, errors.New("the check ended without a result: see the log of colloid-mountd")
	}
	return v, nil
}

func (a *access) provideCheck(c client) error {
	v, err := a.check(c.closed)
	if err != nil {
		return err
	}
	return v.send(c)
}

// send answers a request. The output travels in a file, because it does not fit in a message.
func (v *verdict) send(c client) error {
	fd, err := unix.MemfdCreate("e2fsck", unix.MFD_CLOEXEC)
	if err != nil {
		return fmt.Errorf("create a file for the output of e2fsck: %w", err)
	}
	defer unix.Close(fd)

	if _, err := unix.Pwrite(fd, v.Output, 0); err != nil {
		return fmt.Errorf("store the output of e2fsck: %w", err)
	}
	return c.Send(holder.Grant{Clean: v.Clean}, fd)
}
