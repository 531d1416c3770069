package backup

import (
	"context"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// restic waits for ever for a server that accepts a connection and then says nothing, and reports no progress in most of its
// commands. The kernel's counters show whether it works.

// idleTimeout is how long restic may make no progress. Tests shorten it.
var idleTimeout = 2 * time.Minute

const (
	// idleChecks is the number of checks in idleTimeout. Counting them, and not the time, ignores a suspension of the host.
	idleChecks = 24
	// Less than progressBytes and progressCPU in idleTimeout is no progress, but an attempt to connect, or the renewal of a lock.
	progressBytes = 64 << 10
	progressCPU   = 1.0 / 60              // of one CPU
	tick          = 10 * time.Millisecond // the unit of CPU time in /proc
)

// activity is the work of a process so far.
type activity struct{ bytes, ticks uint64 }

func activityOf(pid int) (a activity, err error) {
	directory := "/proc/" + strconv.Itoa(pid)
	counters, err := os.ReadFile(directory + "/io")
	if err != nil {
		return a, err
	}
	stat, err := os.ReadFile(directory + "/stat")
	if err != nil {
		return a, err
	}

	var read, written uint64
	if _, err := fmt.Sscanf(string(counters), "rchar: %d\nwchar: %d", &read, &written); err != nil {
		return a, err
	}
	a.bytes = read + written

	// See proc_pid_stat(5). The name in parentheses may have spaces.
	const userTime, systemTime = 11, 12
	fields := strings.Fields(string(stat[strings.LastIndexByte(string(stat), ')')+1:]))
	for _, field := range fields[min(userTime, len(fields)):min(systemTime+1, len(fields))] {
		ticks, _ := strconv.ParseUint(field, 10, 64)
		a.ticks += ticks
	}
	return a, nil
}

// watchActivity calls cancel once a process has made no progress for idleTimeout. The time does not count while isHeldUp reports that
// it waits for this process. It returns when ctx ends.
func watchActivity(ctx context.Context, pid int, isHeldUp func() bool, cancel context.CancelCauseFunc) {
	progressTicks := uint64(progressCPU * float64(idleTimeout/tick))

	var last activity
	for idle := 0; idle < idleChecks; idle++ {
		sleep(ctx, idleTimeout/idleChecks)
		now, err := activityOf(pid)
		if err != nil || ctx.Err() != nil { // it has exited, or the kernel has no such counters
			return
		}

		if isHeldUp() || now.bytes-last.bytes >= progressBytes || now.ticks-last.ticks >= progressTicks {
			last = now
			idle = -1
		}
	}

	cancel(fmt.Errorf("no progress for %v: check that the destination answers", idleTimeout))
}

// awaitsInput reports whether a pipe is empty, and its writer may send more. pipe may be nil.
func awaitsInput(pipe *os.File) bool {
	if pipe == nil {
		return false
	}

	events := []unix.PollFd{{Fd: int32(pipe.Fd()), Events: unix.POLLIN}}
	ready, err := unix.Poll(events, 0)
	return err == nil && ready == 0
}

// busyWriter knows whether a write is in progress.
type busyWriter struct {
	io.Writer
	isBusy atomic.Bool
}

func (w *busyWriter) Write(p []byte) (int, error) {
	w.isBusy.Store(true)
	defer w.isBusy.Store(false)
	return w.Writer.Write(p)
}
