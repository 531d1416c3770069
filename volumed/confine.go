package volumed

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	readAccess = unix.LANDLOCK_ACCESS_FS_READ_FILE | unix.LANDLOCK_ACCESS_FS_READ_DIR
	// connectAccess is the right to connect to a Unix socket, which Landlock controls from version 9.
	connectAccess = 1 << 16
)

// handledAccess returns all file system rights that a version of Landlock knows.
func handledAccess(version uintptr) uint64 {
	last := uint64(unix.LANDLOCK_ACCESS_FS_REFER)
	switch {
	case version >= 9:
		last = connectAccess
	case version >= 5:
		last = unix.LANDLOCK_ACCESS_FS_IOCTL_DEV
	case version >= 3:
		last = unix.LANDLOCK_ACCESS_FS_TRUNCATE
	}

	return last<<1 - 1
}

// Confine uses Landlock to limit the whole process to its state directory and to mountd's, which has the synchronous
// volumes, and to reading /proc and the directory of its policy file.
// CAP_DAC_OVERRIDE would otherwise open every file on the host. It reports false if the kernel lacks
// version 2 of Landlock (Linux 5.19), without which files could not move between directories.
func Confine(directory, policy string) (confined bool, err error) {
	version, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, 0, 0, unix.LANDLOCK_CREATE_RULESET_VERSION)
	if errno != 0 || version < 2 {
		return false, nil
	}

	all := handledAccess(version)
	attributes := unix.LandlockRulesetAttr{Handled_access_fs: all}
	ruleset, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, uintptr(unsafe.Pointer(&attributes)),
		unsafe.Sizeof(attributes), 0)
	if errno != 0 {
		return false, fmt.Errorf("create a Landlock ruleset: %w", errno)
	}
	defer unix.Close(int(ruleset))

	// The policy's whole directory is needed, because editors replace the file.
	rules := map[string]uint64{"/proc": readAccess, filepath.Dir(policy): readAccess}
	if target, err := filepath.EvalSymlinks(policy); err == nil {
		rules[filepath.Dir(target)] = readAccess
	}
	if socket := os.Getenv("NOTIFY_SOCKET"); filepath.IsAbs(socket) {
		rules[socket] = all & connectAccess
	}

	rules[directory] = all
	rules[mountdDirectory(directory)] = all
	for path, access := range rules {
		if err := allow(ruleset, path, access); err != nil {
			return false, fmt.Errorf("allow access to %s: %w", path, err)
		}
	}

	_, _, errno = syscall.AllThreadsSyscall6(unix.SYS_PRCTL, unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0, 0)
	if errno == 0 {
		_, _, errno = syscall.AllThreadsSyscall(unix.SYS_LANDLOCK_RESTRICT_SELF, ruleset, 0, 0)
	}

	if errno == unix.ENOTSUP {
		return false, nil // a build with cgo cannot reach all of its threads
	} else if errno != 0 {
		return false, fmt.Errorf("apply the Landlock ruleset: %w", errno)
	}

	return true, nil
}

// allow adds a rule. A path that does not exist needs none.
func allow(ruleset uintptr, path string, access uint64) error {
	fd, err := unix.Open(path, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err == unix.ENOENT {
		return nil
	} else if err != nil {
		return err
	}
	defer unix.Close(fd)

	if access == 0 {
		return nil
	}

	rule := unix.LandlockPathBeneathAttr{Allowed_access: access, Parent_fd: int32(fd)}
	_, _, errno := unix.Syscall6(unix.SYS_LANDLOCK_ADD_RULE, ruleset, unix.LANDLOCK_RULE_PATH_BENEATH,
		uintptr(unsafe.Pointer(&rule)), 0, 0, 0)
	if errno != 0 {
		return errno
	}

	return nil
}
