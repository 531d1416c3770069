package shim

import (
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/attach/tree"
	"colloid.net/runnerd/procfs"
	"colloid.net/runnerd/record"
	"colloid.net/runnerd/sandbox"
)

// filesInside matches the files that record exec processes, so that runnerd can kill them after a crash.
const filesInside = "inside.*"

// Inside is an exec process. It shares the instance's user, cgroup and namespaces and has its own session.
type Inside struct {
	directory string
	process   procfs.Process   // set for a host process
	sandbox   *sandbox.Process // in a sandbox, nil otherwise
}

// Start starts an exec process. The caller closes the standard files. If terminal is set, the first becomes the
// controlling terminal. binary is the verified executable, or nil in a sandbox.
func Start(c *Config, binary *os.File, standard [3]*os.File, terminal bool) (*Inside, error) {
	if c.Sandbox != nil {
		exec := sandbox.Exec{Arguments: c.Arguments, Environment: c.Environment, User: c.Sandbox.User, Terminal: terminal}
		exec.Directory = c.Sandbox.WorkingDirectory
		exec.KeepsChildren = true
		process, err := exec.Start(c.Directory, standard)
		if err != nil {
			return nil, err
		}
		return &Inside{sandbox: process}, nil
	}

	c.binary = true
	descriptors := [3]uintptr{standard[0].Fd(), standard[1].Fd(), standard[2].Fd()}
	stage, err := forkStage(c, descriptors, binary.Fd(), nil)
	if err != nil {
		return nil, err
	}
	defer stage.close()

	p := &Inside{directory: c.Directory}
	p.process, err = procfs.Find(stage.pid)
	if err == nil && len(c.Cgroup) > 0 {
		err = c.Cgroup.Add(stage.pid)
	}
	if err == nil {
		err = record.Keep(p.file(), processRecord(p.process))
	}
	if err == nil {
		err = stage.release()
	}

	if err != nil {
		p.process = procfs.Process{PID: stage.pid, StartTicks: p.process.StartTicks}
		p.Close()
		_, _ = p.Wait()
		return nil, err
	}

	return p, nil
}

func (p *Inside) file() string {
	return filepath.Join(p.directory, "inside."+strconv.Itoa(p.process.PID))
}

// Wait waits for the process, and returns its exit code. Outside a sandbox, it kills the rest of the session. Call it exactly once.
func (p *Inside) Wait() (code int, err error) {
	if p.sandbox != nil {
		return p.sandbox.Wait(0)
	}

	p.process.Wait(-1, nil)
	p.end() // before the PID can be reused
	var status unix.WaitStatus
	for {
		_, err = unix.Wait4(p.process.PID, &status, 0, nil)
		if err != unix.EINTR {
			break
		}
	}

	_ = os.Remove(p.file())
	if err != nil {
		return UnknownCode, fmt.Errorf("its exit code could not be read: %w", err)
	}

	code, _ = exitCode(status)
	return code, nil
}

// Signal sends a signal to the process.
func (p *Inside) Signal(number syscall.Signal) error {
	if p.sandbox != nil {
		return p.sandbox.Signal(number)
	}
	return p.process.Signal(number)
}

// Close kills the process if it is still running.
func (p *Inside) Close() {
	if p.sandbox != nil {
		p.sandbox.Close()
		return
	}
	if p.process.Signal(unix.SIGKILL) == nil {
		p.end()
	}
}

func (p *Inside) end() {
	procfs.Tree{Session: p.process.PID, Root: p.process, Keep: os.Getpid()}.Kill()
}

// EndInside kills exec processes left by a previous runnerd. Those in a sandbox are killed by its init.
func EndInside(directory string) {
	names, _ := filepath.Glob(filepath.Join(directory, filesInside))
	for _, name := range names {
		r, err := record.Load(name)
		p := procfs.Process{PID: int(r.Int("pid")), StartTicks: r.Uint("ticks")}
		if err == nil && r.Get("boot") == procfs.BootID() && p.PID > 1 {
			session := 0
			if p.Alive() { // the PID has not been reused
				session = p.PID
			}
			procfs.Tree{Session: session, Root: p, Keep: os.Getpid()}.Kill()
		}

		_ = os.Remove(name)
	}
}

// Arguments that select the copy program.
const (
	ArgumentCopy = "copy"
	copyFrom     = "from"
	copyInto     = "into"
)

// CopyArguments returns the arguments of the copy program, name first.
func CopyArguments(into bool, root, path string) []string {
	direction := copyFrom
	if into {
		direction = copyInto
	}
	return []string{"runnerd", ArgumentCopy, direction, root, path}
}

// OpenProgram opens the shim binary.
func OpenProgram() (*os.File, error) { return os.Open(program) }

// CopyMain sends or receives an archive on standard output or input. It runs in the instance as one of its users, so
// it reaches only the workload's files.
func CopyMain(arguments []string) int {
	signal.Ignore(unix.SIGINT, unix.SIGTERM, unix.SIGHUP, unix.SIGQUIT) // exit on EOF instead, after cleaning up
	err := errors.New("expected three arguments: a direction (from or into), a root and a path")
	if len(arguments) == 3 {
		err = copyFiles(arguments[0], arguments[1], arguments[2])
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}

	return 0
}

func copyFiles(direction, rootPath, path string) error {
	if err := sandbox.Conceal(); err != nil {
		return err
	}

	asked, base := path, filepath.Base(filepath.Clean(path)) // keep the requested name, even for a symlink
	if rootPath == "/" {
		// In a container, symlinks may point anywhere.
		path = filepath.Join("/", path)
		if parent, err := filepath.EvalSymlinks(filepath.Dir(path)); err == nil {
			path = filepath.Join(parent, filepath.Base(path))
		}
		if resolved, err := filepath.EvalSymlinks(path); err == nil {
			path = resolved
		}
	} else if filepath.IsAbs(path) {
		return fmt.Errorf("%s: use a path relative to the instance's scratch directory", path)
	}

	name := filepath.Clean(path)
	name = trimRoot(name)
	if !filepath.IsLocal(name) {
		return fmt.Errorf("%s is outside the instance's file system", path)
	}

	root, err := os.OpenRoot(rootPath)
	if err != nil {
		return err
	}
	defer root.Close()

	if direction == copyInto {
		if info, err := root.Stat(name); strings.HasSuffix(asked, "/") && (err != nil || !info.IsDir()) {
			return fmt.Errorf("%s is not a directory in the instance: omit the trailing slash to copy to a file", asked)
		}
		if isMountedFile(path) {
			return overwrite(path)
		}

		result, err := tree.Receive(os.Stdin, root, name, tree.SenderDecides)
		if text := result.Lost(); text != "" && err == nil {
			fmt.Fprintln(os.Stderr, text) // shown to the operator
		}
		return err
	}

	if base == "." || base == "/" {
		base = "root"
	}

	left, err := tree.Send(os.Stdout, root, name, base, tree.ReceiverOwns) // the operator decides when receiving
	if text := left.String(); text != "" && err == nil {
		fmt.Fprintln(os.Stderr, text) // shown to the operator
	}

	return err
}

// isMountedFile reports whether a path is a single file that is a mount of its own, which no rename can replace.
func isMountedFile(path string) bool {
	var stat unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, path, unix.AT_SYMLINK_NOFOLLOW, unix.STATX_TYPE, &stat)
	return err == nil && stat.Mode&unix.S_IFMT == unix.S_IFREG && stat.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
}

// overwrite replaces the content of a file with the only file of the archive on standard input.
func overwrite(path string) error {
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer file.Close()

	result, err := tree.ReceiveInto(os.Stdin, file)
	if err != nil {
		return err
	}
	return os.Truncate(path, result.Bytes)
}

func trimRoot(name string) string {
	if name == "/" {
		return "."
	}
	if filepath.IsAbs(name) {
		return name[1:]
	}
	return name
}
