package mountd

import (
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// idleAfter is how long a volume's free space must stay the same before the holder waits for a write instead of polling.
const idleAfter = time.Second

// activity tells an idle file system from one that is being written, by means of fanotify(7). It asks for events only
// while there are none, so they cost a busy workload nothing. Without fanotify, the file system never counts as idle.
type activity struct {
	written chan struct{} // signalled after a write to an idle file system; nil until it was first idle
	events  int           // the fanotify descriptor, if written is set
	isIdle  bool
	last    time.Time // of the last sign of activity
}

// note records a sign of activity.
func (a *activity) note() {
	a.last = time.Now()
	if a.isIdle {
		a.isIdle = false
		// A mark that stays only causes further events.
		_ = unix.FanotifyMark(a.events, unix.FAN_MARK_FLUSH|unix.FAN_MARK_FILESYSTEM, 0, unix.AT_FDCWD, "")
	}
}

// watch reports whether the file system at a path is idle, in which case its next write signals written.
func (a *activity) watch(path string) bool {
	if a.isIdle || time.Since(a.last) < idleAfter {
		return a.isIdle
	}

	a.last = time.Now()
	if a.written == nil && a.open() != nil {
		return false
	}

	err := unix.FanotifyMark(a.events, unix.FAN_MARK_ADD|unix.FAN_MARK_FILESYSTEM, unix.FAN_MODIFY|unix.FAN_CREATE, unix.AT_FDCWD, path)
	a.isIdle = err == nil
	return a.isIdle
}

func (a *activity) open() error {
	// With FAN_REPORT_FID an event opens no file, so the holder never waits for the volume.
	fd, err := unix.FanotifyInit(unix.FAN_CLASS_NOTIF|unix.FAN_REPORT_FID|unix.FAN_CLOEXEC|unix.FAN_NONBLOCK, unix.O_RDONLY)
	if err != nil {
		return err
	}

	a.events = fd
	a.written = make(chan struct{}, 1)
	go func() {
		events := os.NewFile(uintptr(fd), "fanotify")
		for buffer := make([]byte, 4096); ; time.Sleep(burstInterval) {
			_, _ = events.Read(buffer) // an error counts as a write
			notify(a.written)
		}
	}()

	return nil
}
