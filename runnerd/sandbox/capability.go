package sandbox

import (
	"fmt"
	"slices"

	"golang.org/x/sys/unix"
)

// DefaultCapabilities are Docker's defaults without NET_RAW. They apply only within the container's user namespace.
var DefaultCapabilities = []string{
	"AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD", "NET_BIND_SERVICE", "SETFCAP", "SETGID",
	"SETPCAP", "SETUID", "SYS_CHROOT",
}

// names lists the capability names, indexed by number.
var names = []string{
	"CHOWN", "DAC_OVERRIDE", "DAC_READ_SEARCH", "FOWNER", "FSETID", "KILL", "SETGID", "SETUID", "SETPCAP",
	"LINUX_IMMUTABLE", "NET_BIND_SERVICE", "NET_BROADCAST", "NET_ADMIN", "NET_RAW", "IPC_LOCK", "IPC_OWNER",
	"SYS_MODULE", "SYS_RAWIO", "SYS_CHROOT", "SYS_PTRACE", "SYS_PACCT", "SYS_ADMIN", "SYS_BOOT", "SYS_NICE",
	"SYS_RESOURCE", "SYS_TIME", "SYS_TTY_CONFIG", "MKNOD", "LEASE", "AUDIT_WRITE", "AUDIT_CONTROL", "SETFCAP",
	"MAC_OVERRIDE", "MAC_ADMIN", "SYSLOG", "WAKE_ALARM", "BLOCK_SUSPEND", "AUDIT_READ", "PERFMON", "BPF",
	"CHECKPOINT_RESTORE",
}

// never lists capabilities that no policy can grant, because they allow escaping the sandbox.
var never = []string{"SYS_ADMIN", "SYS_MODULE", "SYS_RAWIO", "SYS_BOOT", "SYS_PTRACE", "BPF", "PERFMON",
	"CHECKPOINT_RESTORE", "MAC_ADMIN", "MAC_OVERRIDE", "DAC_READ_SEARCH"}

// CheckCapability returns an error if name is unknown or can never be granted.
func CheckCapability(name string) error {
	if !slices.Contains(names, name) {
		return fmt.Errorf("capability %q is unknown, expected a name such as NET_RAW", name)
	}
	if slices.Contains(never, name) {
		return fmt.Errorf("capability %s is never granted, because it would break the sandbox", name)
	}
	return nil
}

func (c *Config) capabilities() []string {
	if c.Capabilities == nil {
		return DefaultCapabilities
	}
	return c.Capabilities
}

func capabilityNumbers(list []string) ([]uintptr, error) {
	var numbers []uintptr
	for _, name := range list {
		if err := CheckCapability(name); err != nil {
			return nil, fmt.Errorf("sandbox: %w", err)
		}
		numbers = append(numbers, uintptr(slices.Index(names, name)))
	}
	return numbers, nil
}

// boundCapabilities reduces this thread's bounding set to list.
func boundCapabilities(list []string) error {
	keep, err := capabilityNumbers(list)
	if err != nil {
		return err
	}

	for number := range uintptr(64) {
		if slices.Contains(keep, number) {
			continue
		}
		if err := unix.Prctl(unix.PR_CAPBSET_DROP, number, 0, 0, 0); err == unix.EINVAL {
			break // one past the last capability of this kernel
		} else if err != nil {
			return fmt.Errorf("drop capability %d: %w", number, err)
		}
	}

	return nil
}

const signalMax = 64
