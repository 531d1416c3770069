// Command blockd stores and replicates the block devices of synchronous volumes.
package main

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/helper"
	"colloid.net/volumed/blockd"
)

func main() {
	if len(os.Args) > 1 && tools[os.Args[1]] != nil {
		os.Exit(runTool(tools[os.Args[1]], os.Args[2:]))
	}

	if err := configureThreads(); err != nil {
		fmt.Fprintln(os.Stderr, "blockd:", err)
		os.Exit(1)
	}

	// A thread that blocks in fdatasync must not hold up the others until the runtime notices.
	runtime.GOMAXPROCS(max(runtime.GOMAXPROCS(0), 4))

	// Every write is garbage a moment later, and little else is on the heap. These pages are never touched, so they take no
	// memory, but they make collections rarer.
	ballast := make([]byte, 24<<20)
	defer runtime.KeepAlive(ballast)

	helper.Main("blockd", helper.Commanded, nil, blockd.ParsePolicy, func(ctx context.Context, p *helper.Process) error {
		d, err := blockd.Open(p)
		if err != nil {
			return err
		}
		defer d.Close()
		return helper.Serve(ctx, p, d)
	})
}

// configureThreads applies the settings that belong to a thread. They reach all threads only through exec, so it starts the
// program again if it has changed any. The new process finds nothing left to change.
func configureThreads() error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	hasNewSlack := relaxTimers()
	isNewFlusher, err := becomeFlusher()
	if err != nil {
		return err
	}
	if !hasNewSlack && !isNewFlusher {
		return nil
	}

	path, err := os.Executable() // the process keeps its name, which it would lose with /proc/self/exe
	if err != nil {
		return fmt.Errorf("find the program's own file: %w", err)
	}

	return fmt.Errorf("start %s again: %w", path, unix.Exec(path, os.Args, os.Environ()))
}

// timerSlack is how late the kernel may end a sleep. With the default of 50 µs, the Go runtime's monitor thread wakes so often
// that it causes about half of the context switches of a busy volume. No commit waits for a timer.
const timerSlack = time.Millisecond

// relaxTimers sets the thread's timer slack. If that fails, blockd only takes more CPU time.
func relaxTimers() (hasChanged bool) {
	isRelaxed := func() bool {
		slack, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0)
		return err == nil && time.Duration(slack) >= timerSlack
	}
	if isRelaxed() {
		return false
	}

	// For a real-time thread, the call succeeds without any effect.
	err := unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(timerSlack), 0, 0, 0)
	return err == nil && isRelaxed()
}

// becomeFlusher tells the kernel that the thread is part of the I/O path, so that reclaiming memory for it never waits for the
// writeback that it has to serve. That needs CAP_SYS_RESOURCE, which the next exec then drops.
func becomeFlusher() (hasChanged bool, err error) {
	if isSet, err := unix.PrctlRetInt(unix.PR_GET_IO_FLUSHER, 0, 0, 0, 0); err != nil || isSet == 1 {
		return false, nil
	}
	if err := unix.Prctl(unix.PR_SET_IO_FLUSHER, 1, 0, 0, 0); err != nil {
		return false, fmt.Errorf("set PR_SET_IO_FLUSHER: %w", err)
	}
	if err := unix.Prctl(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0); err != nil {
		return false, fmt.Errorf("drop capabilities: %w", err)
	}

	return true, nil
}
