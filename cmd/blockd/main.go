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
	if len(os.Args) > 1 && os.Args[1] == "export" {
		os.Exit(export(os.Args[2:]))
	}

	if err := becomeFlusher(); err != nil {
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

// export runs "blockd export", and returns its exit status.
func export(arguments []string) int {
	if len(arguments) != 2 {
		fmt.Fprintln(os.Stderr, "usage: blockd export /var/lib/colloid/blockd/groups/VOLUME FILE")
		return 2
	}
	if err := blockd.Export(arguments[0], arguments[1]); err != nil {
		fmt.Fprintln(os.Stderr, "blockd:", err)
		return 1
	}
	return 0
}

// becomeFlusher tells the kernel that this process is part of the I/O path, so that reclaiming memory for it never
// waits for the writeback that it has to serve. The flag belongs to a thread, and reaches all of them only through exec.
// The exec also drops CAP_SYS_RESOURCE, which is why the new process does not repeat this.
func becomeFlusher() error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	if isSet, err := unix.PrctlRetInt(unix.PR_GET_IO_FLUSHER, 0, 0, 0, 0); err != nil || isSet == 1 {
		return nil
	}
	if err := unix.Prctl(unix.PR_SET_IO_FLUSHER, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("set PR_SET_IO_FLUSHER: %w", err)
	}
	if err := unix.Prctl(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0); err != nil {
		return fmt.Errorf("drop capabilities: %w", err)
	}

	path, err := os.Executable() // the process keeps its name, which it would lose with /proc/self/exe
	if err != nil {
		return err
	}

	return fmt.Errorf("start %s again: %w", path, unix.Exec(path, os.Args, os.Environ()))
}
