package volumed

import (
	"fmt"
	"os"
	"path/filepath"

	"github.com/landlock-lsm/go-landlock/landlock"
	llsyscall "github.com/landlock-lsm/go-landlock/landlock/syscall"
)

// Confine uses Landlock to limit the whole process to its state directory and to mountd's, which has the synchronous
// volumes, and to reading /proc and the directory of its policy file.
// CAP_DAC_OVERRIDE would otherwise open every file on the host. It reports false if the kernel lacks
// version 2 of Landlock (Linux 5.19), without which files could not move between directories.
func Confine(directory, policy string) (confined bool, err error) {
	version, err := llsyscall.LandlockGetABIVersion()
	if err != nil || version < 2 {
		return false, nil
	}

	// The policy's whole directory is needed, because editors replace the file.
	readable := []string{"/proc", filepath.Dir(policy)}
	if target, err := filepath.EvalSymlinks(policy); err == nil {
		readable = append(readable, filepath.Dir(target))
	}

	rules := []landlock.Rule{
		landlock.PathAccess(llsyscall.AccessFSReadFile|llsyscall.AccessFSReadDir, readable...).IgnoreIfMissing(),
		landlock.RWDirs(directory, mountdDirectory(directory)).WithRefer().WithIoctlDev().WithResolveUnix().IgnoreIfMissing(),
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
