package mountd

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/volumed/holder"
)

const (
	// exitDamaged is the exit status of a step that has failed with errDamaged.
	exitDamaged = 3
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

// hasErrors reports whether the mounted file system on a loop device is read-only or has met an error. The count is in
// the superblock, so it survives a move to another host, until e2fsck clears it. Reading it causes no I/O.
func hasErrors(loop string, fs *unix.Statfs_t) bool {
	count, err := os.ReadFile(ext4Setting(loop, "errors_count"))
	return fs.Flags&unix.ST_RDONLY != 0 || (err == nil && strings.TrimSpace(string(count)) != "0")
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

// repairJob asks the keeper for the step that repairs the volume. The holder exits after it, so that the next mount
// shares no cache with the damaged one.
type repairJob struct {
	plan  repairPlan
	reply func(stepResult)
}

// check runs e2fsck on a view, until cancel is closed. The caller holds a.busy.
func (a *access) check(cancel <-chan struct{}) (verdict, error) {
	a.hasView.Store(true)
	defer a.hasView.Store(false)

	directory := a.directory + holder.ViewSuffix
	if err := os.MkdirAll(mountPoint(directory), 0o700); err != nil {
		return verdict{}, err
	}

	command := self("hold-check", directory, a.blockd)
	input, err := command.StdinPipe()
	if err != nil {
		return verdict{}, err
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

func (a *access) provideCheck(conn holder.Conn, closed chan struct{}) error {
	v, err := a.check(closed)
	if err != nil {
		return err
	}
	return v.send(conn, "")
}

// repairPlan is the argument of stepRepair. Either path may be empty.
type repairPlan struct {
	Undo   string // where to save a copy of the device first
	Revert string // the copy to write back instead of running a repair
}

func (p repairPlan) encode() string {
	text, _ := json.Marshal(p) // strings always marshal
	return string(text)
}

func (a *access) planRepair(request holder.Request) (plan repairPlan, err error) {
	if request.Revert != "" {
		copies, _ := filepath.Glob(filepath.Join(a.directory, holder.CopyPattern)) // fails only for a bad pattern
		plan.Revert = filepath.Join(a.directory, request.Revert)
		if !slices.Contains(copies, plan.Revert) {
			return plan, fmt.Errorf("this host has no copy %.60q; `colloid volume history` names the host that made it, "+
				"from which you can copy it to %s", request.Revert, a.directory)
		}
	}
	if request.NoUndo {
		return plan, nil
	}

	now := time.Now().UTC().Format("20060102T150405.000Z")
	plan.Undo = filepath.Join(a.directory, strings.Replace(holder.CopyPattern, "*", now, 1))
	return plan, checkRoom(a.directory, a.used.Load())
}

// provideRepair stops the workloads and repairs the volume. Once that has begun, it no longer depends on the client.
func (a *access) provideRepair(conn holder.Conn, closed chan struct{}, request holder.Request) error {
	plan, err := a.planRepair(request)
	if err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}

	a.users.exclude()
	defer a.users.unreserve()
	if !a.awaitUnused(closed) {
		return nil
	}

	replied := make(chan struct{})
	a.repairs <- &repairJob{plan: plan, reply: func(result stepResult) {
		defer close(replied)
		v, err := result.verdict()
		if err == nil {
			err = v.send(conn, plan.Undo)
		}
		if err != nil {
			refuse(conn, err)
		}
	}}

	<-replied
	return nil
}

// send answers a request. The output travels in a file, because it does not fit in a message.
func (v *verdict) send(conn holder.Conn, undo string) error {
	fd, err := unix.MemfdCreate("e2fsck", unix.MFD_CLOEXEC)
	if err != nil {
		return err
	}
	defer unix.Close(fd)

	if _, err := unix.Pwrite(fd, v.Output, 0); err != nil {
		return err
	}
	return conn.Send(holder.Grant{Clean: v.Clean, Copy: undo}, fd)
}
