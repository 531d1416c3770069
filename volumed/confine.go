package volumed

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/landlock-lsm/go-landlock/landlock"
	llsyscall "github.com/landlock-lsm/go-landlock/landlock/syscall"

	"colloid.net/internal/idle"
	"colloid.net/volumed/volume"
)

// Confine uses Landlock to limit the whole process to its state directory and to mountd's, which has the synchronous
// volumes, and to reading /proc and its policy file.
// CAP_DAC_OVERRIDE would otherwise open every file on the host. It reports false if the kernel lacks
// version 2 of Landlock (Linux 5.19), without which files could not move between directories.
func Confine(directory, policy string) (confined bool, err error) {
	version, err := llsyscall.LandlockGetABIVersion()
	if err != nil || version < 2 {
		return false, nil
	}

	rules := []landlock.Rule{
		landlock.PathAccess(llsyscall.AccessFSReadFile|llsyscall.AccessFSReadDir, "/proc"),
		landlock.PathAccess(llsyscall.AccessFSReadFile, policy).IgnoreIfMissing(), // other policies beside it hold secrets
		landlock.RWDirs(directory, volume.MountdDirectory(directory)).WithRefer().WithIoctlDev().WithResolveUnix().IgnoreIfMissing(),
	}
	if socket := os.Getenv("NOTIFY_SOCKET"); filepath.IsAbs(socket) {
		rules = append(rules, landlock.ROFiles(socket).WithResolveUnix().IgnoreIfMissing())
	}

	// Version 9 adds control over connections to Unix sockets.
	if err := landlock.V9.BestEffort().RestrictPaths(rules...); err != nil {
		return false, fmt.Errorf("apply the Landlock ruleset: %w", err)
	}
	return true, nil
}

// UntilReplaced returns a context that ends once a policy's file has been replaced. Call it before Confine, whose rule
// covers only the present file. Only a new process can read the next one.
func UntilReplaced(parent context.Context, policy string) context.Context {
	ctx, cancel := context.WithCancel(parent)
	original, _ := os.Stat(policy) // it is optional

	go func() {
		defer cancel()

		for ctx.Err() == nil {
			<-idle.Next(time.Second)
			if present, err := os.Stat(policy); err == nil && isReplaced(original, present) {
				slog.Info("restarting to read a new policy file", "path", policy)
				return
			}
		}
	}()

	return ctx
}

// isReplaced compares two states of a policy. The systemd unit mounts the file by itself, so its path keeps leading to
// the old one. That has then lost its name, which changes its inode but not its content.
func isReplaced(original, present os.FileInfo) bool {
	if !os.SameFile(original, present) {
		return true
	}

	before, after := original.Sys().(*syscall.Stat_t), present.Sys().(*syscall.Stat_t)
	wasRenamed := after.Ctim != before.Ctim && after.Ctim != after.Mtim
	return after.Nlink == 0 || wasRenamed
}
