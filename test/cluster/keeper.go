package cluster

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
)

// keeperVariable is the environment variable that makes this binary run as a keeper (a cell's subreaper).
const (
	keeperVariable       = "COLLOID_E2E_KEEPER"
	keeperGroupVariable  = "COLLOID_E2E_GROUP_FILE"    // see Options.GroupFile
	keeperDenyVariable   = "COLLOID_E2E_DENY_RING"     // see Options.DenyRing
	keeperCPUVariable    = "COLLOID_E2E_CPU_CGROUP"    // see legacyCPUGroup
	keeperMemoryVariable = "COLLOID_E2E_MEMORY_CGROUP" // see legacyMemoryGroup
	keeperResolvVariable = "COLLOID_E2E_RESOLV_CONF"   // see Options.ResolvConf
)

// RunKeeper turns this process into a keeper if it was started as one; otherwise it does nothing.
func RunKeeper() {
	var err error
	switch {
	case os.Getenv(keeperVariable) != "":
		err = keep(os.Args[1:])
	case os.Getenv(hostKeeperVariable) != "":
		err = keepHost(os.Args[1])
	case os.Getenv(linksVariable) != "":
		err = serveLinks(os.Args[1])
	case os.Getenv(forwarderVariable) != "":
		err = forward(os.Args[1:])
	case os.Getenv(slowDiskVariable) != "":
		err = serveSlowDisk(os.Getenv(slowDiskVariable), os.Args[1], os.Args[2])
	default:
		return
	}

	if err != nil {
		fmt.Fprintf(os.Stderr, "keeper: %v\n", err)
		os.Exit(1)
	}
	os.Exit(0)
}

// keep runs a command and reaps descendants until none remain.
func keep(arguments []string) error {
	if len(arguments) == 0 {
		return errors.New("no command to run")
	}
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("become subreaper: %w", err)
	}

	for _, name := range []string{keeperCPUVariable, keeperMemoryVariable} {
		if group := os.Getenv(name); group != "" {
			if err := os.WriteFile(group+"/cgroup.procs", []byte("0"), 0); err != nil {
				return fmt.Errorf("join the cell's cgroup: %w", err)
			}
		}
	}

	os.Unsetenv(keeperMemoryVariable)
	runtime.LockOSThread() // the settings below are per thread
	if err := prepareKeeper(); err != nil {
		return err
	}

	for _, name := range []string{keeperVariable, keeperGroupVariable, keeperResolvVariable, keeperDenyVariable, keeperCPUVariable} {
		os.Unsetenv(name)
	}

	command := exec.Command(arguments[0], arguments[1:]...)
	command.Stdout, command.Stderr = os.Stdout, os.Stderr
	if err := command.Start(); err != nil {
		return err
	}

	for {
		_, err := unix.Wait4(-1, nil, 0, nil)
		switch {
		case errors.Is(err, unix.EINTR):
		case errors.Is(err, unix.ECHILD):
			return nil
		case err != nil:
			return fmt.Errorf("wait: %w", err)
		}
	}
}

// prepareKeeper applies the test's options for the cell.
func prepareKeeper() error {
	for variable, target := range map[string]string{keeperGroupVariable: "/etc/group", keeperResolvVariable: "/etc/resolv.conf"} {
		file := os.Getenv(variable)
		if file == "" {
			continue
		}

		err := unix.Unshare(unix.CLONE_NEWNS)
		if err == nil {
			err = unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, "")
		}
		if err == nil {
			err = unix.Mount(file, target, "", unix.MS_BIND, "")
		}
		if err != nil {
			return fmt.Errorf("replace %s: %w", target, err)
		}
	}

	if os.Getenv(keeperDenyVariable) != "" {
		return denyRing()
	}

	return nil
}

// denyRing blocks io_uring_setup for this thread and its descendants.
func denyRing() error {
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: 0}, // load the system call number
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_IO_URING_SETUP, Jt: 0, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EPERM)},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	}

	// Without CAP_SYS_ADMIN, which mounts also need, a filter requires no_new_privs.
	if !testenv.Has(testenv.Mounts) {
		if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
			return err
		}
	}

	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	_, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&program)))
	runtime.KeepAlive(filter)
	if errno != 0 {
		return fmt.Errorf("install seccomp filter: %w", errno)
	}

	return nil
}
