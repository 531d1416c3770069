package shim

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"colloid.net/runnerd/record"
	"colloid.net/runnerd/sandbox"
)

// filesMax is the number of descriptors a workload may open.
const filesMax = 65536

// StageMain implements "runnerd stage". It waits for the start signal, drops privileges and runs the workload.
func StageMain() int {
	closeOnExec()
	code, err := stage()
	if err == nil {
		return code
	}
	failures := os.NewFile(descriptorError, "failures")
	fmt.Fprintf(failures, "%v", err)
	return 127
}

// stage returns an error, or the exit code of a workload in a sandbox with an init.
func stage() (int, error) {
	config, err := readConfig(os.NewFile(descriptorConfig, "config"))
	if err != nil {
		return 0, err
	}
	if config.Sandbox != nil && config.Sandbox.Monitor && !config.nested {
		sandbox.HearSignals()
	} else {
		// This session becomes the workload's. The call fails unless an operator has asked for a terminal.
		_ = unix.IoctlSetInt(0, unix.TIOCSCTTY, 0)
	}

	// Credentials and no_new_privs are per thread, so exec must run on the thread that sets them.
	runtime.LockOSThread()
	if err := resetSignals(); err != nil {
		return 0, err
	}
	if err := awaitWord(); err != nil {
		return 0, err
	}
	if err := config.keepExtra(); err != nil {
		return 0, err
	}

	if config.Nice > 0 { // set on this thread; the workload inherits it through exec
		if err := unix.Setpriority(unix.PRIO_PROCESS, 0, config.Nice); err != nil {
			return 0, fmt.Errorf("stage: lower the priority: %w", err)
		}
	}

	if !config.nested { // a nested stage has inherited it
		if err := config.setOOMScore(); err != nil {
			return 0, err
		}
	}

	if config.Sandbox != nil {
		return enterSandbox(config)
	}

	return 0, becomeProcess(config)
}

// setOOMScore applies the configured score to this process.
func (c *Config) setOOMScore() error {
	if c.OOMScore == 0 {
		return nil
	}

	err := os.WriteFile("/proc/self/oom_score_adj", []byte(strconv.Itoa(c.OOMScore)), 0)
	// The kernel refuses a score below the least that runnerd was given, as inside another container.
	if err != nil && !errors.Is(err, os.ErrPermission) {
		return fmt.Errorf("set the OOM score: %w", err)
	}

	return nil
}

// readConfig reads the configuration and closes its file.
func readConfig(from io.ReadCloser) (*Config, error) {
	fields, err := record.Read(from)
	from.Close()
	if err != nil {
		return nil, fmt.Errorf("read configuration: %w", err)
	}
	return parseConfig(fields)
}

func awaitWord() error {
	var word [1]byte
	if n, _ := unix.Read(descriptorReady, word[:]); n != 1 {
		return fmt.Errorf("stage: the shim exited during setup")
	}
	return unix.Close(descriptorReady)
}

// enterSandbox sets up the sandbox and runs the workload in it.
func enterSandbox(config *Config) (int, error) {
	if !config.nested {
		if err := sandbox.Separate(); err != nil {
			return 0, err
		}
		if config.Sandbox.Monitor {
			// Closing the error pipe tells the shim that the workload runs.
			return sandbox.Monitor(config.Sandbox, config.Environment, config.startNested,
				func() { unix.Close(descriptorError) })
		}
	}

	program := sandbox.Program{Arguments: config.Arguments, Environment: config.Environment}
	if config.binary {
		program.Descriptor = descriptorBinary
	} else {
		unix.Close(descriptorBinary)
	}

	if err := sandbox.Enter(config.Sandbox); err != nil {
		return 0, fmt.Errorf("create the sandbox: %w", err)
	}

	return 0, sandbox.Become(config.Sandbox, program)
}

// becomeProcess replaces this process by the workload, without a sandbox.
func becomeProcess(config *Config) error {
	arguments, err := syscall.SlicePtrFromStrings(config.Arguments)
	if err != nil {
		return fmt.Errorf("stage: arguments: %w", err)
	}

	environment, err := syscall.SlicePtrFromStrings(config.Environment)
	if err != nil {
		return fmt.Errorf("stage: environment: %w", err)
	}
	if err := os.Chdir(filepath.Join(config.Directory, DirScratch)); err != nil {
		return fmt.Errorf("enter scratch directory: %w", err)
	}
	if err := drop(config); err != nil {
		return err
	}

	empty := [1]byte{}
	_, _, errno := unix.RawSyscall6(unix.SYS_EXECVEAT, descriptorBinary, uintptr(unsafe.Pointer(&empty[0])),
		uintptr(unsafe.Pointer(&arguments[0])), uintptr(unsafe.Pointer(&environment[0])), unix.AT_EMPTY_PATH, 0)
	return fmt.Errorf("execute %s: %w", config.Arguments[0], errno)
}

// drop applies the limits and then changes user, which removes the privilege to do so.
func drop(c *Config) error {
	unix.Umask(0o022)
	if err := limit(unix.RLIMIT_NOFILE, filesMax); err != nil {
		return err
	}
	if err := limit(unix.RLIMIT_CORE, 0); err != nil {
		return err
	}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("set no_new_privs: %w", err)
	}

	_ = unix.Prctl(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0)
	if !c.Identity {
		return nil
	}
	if _, _, errno := unix.RawSyscall(sysSetgroups, 0, 0, 0); errno != 0 {
		return fmt.Errorf("drop supplementary groups: %w", errno)
	}

	gid, uid := uintptr(c.GID), uintptr(c.UID)
	if _, _, errno := unix.RawSyscall(sysSetresgid, gid, gid, gid); errno != 0 {
		return fmt.Errorf("change to gid %d: %w", c.GID, errno)
	}
	if _, _, errno := unix.RawSyscall(sysSetresuid, uid, uid, uid); errno != 0 {
		return fmt.Errorf("change to uid %d: %w", c.UID, errno)
	}

	return nil
}

// These system calls take 32-bit IDs on 64-bit architectures.
const (
	sysSetgroups = unix.SYS_SETGROUPS
	sysSetresgid = unix.SYS_SETRESGID
	sysSetresuid = unix.SYS_SETRESUID
)

func limit(resource int, value uint64) error {
	var now unix.Rlimit
	if err := unix.Getrlimit(resource, &now); err != nil {
		return fmt.Errorf("read resource limit %d: %w", resource, err)
	}

	value = min(value, now.Max)
	if err := unix.Setrlimit(resource, &unix.Rlimit{Cur: value, Max: value}); err != nil {
		return fmt.Errorf("set resource limit %d to %d: %w", resource, value, err)
	}

	return nil
}

// startNested starts the stage that becomes PID 1 of a container.
func (c *Config) startNested(host *sandbox.Host) (int, error) {
	c.nested = true
	stage, err := forkStage(c, [3]uintptr{0, 1, 2}, descriptorBinary, host)
	unix.Close(descriptorBinary)
	if err != nil {
		return 0, err
	}
	defer stage.close()
	return stage.pid, stage.release()
}

// idleStage implements sandbox.Idler with a stage that never receives its configuration.
func idleStage(attributes *syscall.SysProcAttr) (pid int, stop func(), err error) {
	read, write, err := os.Pipe()
	if err != nil {
		return 0, nil, err
	}
	defer read.Close()

	pid, err = forkSelf(ArgumentStage, []uintptr{0, 1, 2, read.Fd()}, attributes)
	if err != nil {
		write.Close()
		return 0, nil, err
	}

	return pid, func() {
		_ = unix.Kill(pid, unix.SIGKILL)
		_, _ = unix.Wait4(pid, nil, 0, nil)
		write.Close()
	}, nil
}
