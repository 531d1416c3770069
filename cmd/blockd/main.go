// Command blockd stores and replicates the block devices of synchronous volumes.
package main

import (
	"context"
	"fmt"
	"os"
	"runtime"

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

// configureThreads applies becomeFlusher, whose changes reach all threads only through exec. The new process finds nothing
// left to change.
func configureThreads() error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	isNewFlusher, err := becomeFlusher()
	if err != nil || !isNewFlusher {
		return err
	}

	path, err := os.Executable() // the process keeps its name, which it would lose with /proc/self/exe
	if err != nil {
		return fmt.Errorf("find the program's own file: %w", err)
	}

	return fmt.Errorf("start %s again: %w", path, unix.Exec(path, os.Args, os.Environ()))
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
