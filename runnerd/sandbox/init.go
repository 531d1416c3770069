package sandbox

import (
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"colloid.net/runnerd/sandbox/seccomp"
)

// rlimitFiles is the default RLIMIT_NOFILE.
const rlimitFiles = 65536

const searchPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// Program is the argv and complete environment of a process in the sandbox.
type Program struct {
	Arguments   []string
	Environment []string
	// Descriptor, if above 2, is the file to execute; it is opened close-on-exec.
	Descriptor int
}

// monitor is the parent of a container's PID 1 and of the reapers that Exec starts. It shares all namespaces with
// them except the PID namespace, so they can neither see nor signal it. It exists because a multithreaded program
// cannot join a user namespace later.
type monitor struct {
	config      *Config
	environment []string

	main  int
	execs atomic.Int32
	ended chan syscall.WaitStatus

	// store is the only writable way to the workload's files. It is mounted nowhere, so the container cannot reach it.
	store   *os.File
	editing sync.Mutex
}

// Become replaces this process with the program. Enter must have run on this locked thread. It returns only on error.
func Become(c *Config, program Program) error {
	identity, err := resolveUser(c, openInside)
	if err != nil {
		return err
	}

	program.Environment = withHome(program.Environment, identity.Home)
	path, err := program.find(c.WorkingDirectory)
	if err != nil {
		return err
	}

	for fd := range 3 { // lets the program reopen /dev/stdout
		_ = unix.Fchown(fd, int(identity.UID), int(identity.GID))
	}

	if c.Init {
		program.Arguments = append([]string{"colloid-init", ArgumentInit, path}, program.Arguments...)
		path = "/proc/self/exe"
	}
	if err := confine(c, c.limits()); err != nil {
		return err
	}

	return become(c, identity, path, program)
}

func openInside(name string) (*os.File, error) {
	return os.OpenFile(name, os.O_RDONLY|unix.O_NONBLOCK|unix.O_NOCTTY, 0)
}

// ArgumentInit is the first argument with which this binary runs InitMain.
const ArgumentInit = "init"

// InitMain is the minimal init of Config.Init: it starts the program, forwards signals and reaps orphans. It has no
// more privileges than the program, and returns the program's exit code.
//
// It does not call Conceal, because it has only the program's own descriptors, and images write their logs to /proc/1/fd/1.
func InitMain(path string, arguments []string) int {
	HearSignals()
	pid, err := syscall.ForkExec(path, arguments, &syscall.ProcAttr{Env: os.Environ(), Files: []uintptr{0, 1, 2}})
	if err != nil {
		fmt.Fprintf(os.Stderr, "execute %s: %v\n", path, err)
		return 127
	}
	p := &monitor{config: &Config{}, main: pid, ended: make(chan syscall.WaitStatus, 1)}
	return exitCode(p.wait(nil))
}

// heard receives the signals that the init forwards.
var heard = make(chan os.Signal, 64)

// HearSignals installs the signal handlers that Monitor needs. Call it before locking the thread, where it is slower.
func HearSignals() { signal.Notify(heard) }

func withHome(environment []string, home string) []string {
	for _, variable := range environment {
		if strings.HasPrefix(variable, "HOME=") {
			return environment
		}
	}
	return append(slices.Clone(environment), "HOME="+home)
}

// find resolves the executable inside the sandbox.
func (p *Program) find(directory string) (string, error) {
	if p.Descriptor > 2 {
		return "/proc/self/fd/" + strconv.Itoa(p.Descriptor), nil
	}
	if len(p.Arguments) == 0 || p.Arguments[0] == "" {
		return "", errors.New("neither the image nor the workload specifies a command")
	}

	name := p.Arguments[0]
	if strings.Contains(name, "/") {
		if !filepath.IsAbs(name) {
			name = filepath.Join("/", directory, name)
		}
		return name, nil
	}

	path := searchPath
	for _, variable := range p.Environment {
		if value, found := strings.CutPrefix(variable, "PATH="); found {
			path = value
		}
	}

	for _, directory := range filepath.SplitList(path) {
		if !filepath.IsAbs(directory) {
			continue
		}
		candidate := filepath.Join(directory, name)
		if info, err := os.Stat(candidate); err == nil && info.Mode().IsRegular() && info.Mode()&0o111 != 0 {
			return candidate, nil
		}
	}

	return "", fmt.Errorf("the image has no program %.100q in PATH %.100q", name, path)
}

// Conceal keeps a container from opening this process's memory, descriptors and executable in /proc. Each exec undoes that, so a
// program that is started inside a container is exposed until its own call.
func Conceal() error {
	if err := unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0); err != nil {
		return fmt.Errorf("clear the dumpable flag: %w", err)
	}
	return nil
}

// confine applies the restrictions that everything started from this thread inherits.
func confine(c *Config, limits []Limit) error {
	// The container must not reach the descriptors of a child that has not yet called exec.
	if err := Conceal(); err != nil {
		return err
	}

	unix.Umask(0o022)
	for _, l := range limits {
		if err := unix.Setrlimit(l.Resource, &unix.Rlimit{Cur: l.Soft, Max: l.Hard}); err != nil {
			return fmt.Errorf("set ulimit %s: %w", l.Name, err)
		}
	}

	if err := boundCapabilities(c.capabilities()); err != nil {
		return err
	}

	_ = unix.Prctl(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0)
	return seccomp.Load()
}

func workingDirectory(c *Config) string {
	if c.WorkingDirectory == "" {
		return "/"
	}
	return c.WorkingDirectory
}

// become replaces this process by the program.
func become(c *Config, id Identity, path string, program Program) error {
	groups := make([]uint32, len(id.Groups)+1) // never empty, so that its address can be taken
	copy(groups, id.Groups)
	count := uintptr(len(id.Groups))
	if _, _, errno := unix.RawSyscall(unix.SYS_SETGROUPS, count, uintptr(unsafe.Pointer(&groups[0])), 0); errno != 0 {
		return fmt.Errorf("set groups: %w", errno)
	}

	gid, uid := uintptr(id.GID), uintptr(id.UID)
	if _, _, errno := unix.RawSyscall(unix.SYS_SETRESGID, gid, gid, gid); errno != 0 {
		return fmt.Errorf("change to gid %d: %w", gid, errno)
	}
	if _, _, errno := unix.RawSyscall(unix.SYS_SETRESUID, uid, uid, uid); errno != 0 {
		return fmt.Errorf("change to uid %d: %w", uid, errno)
	}
	if err := unix.Chdir(workingDirectory(c)); err != nil {
		return fmt.Errorf("enter directory %s: %w", workingDirectory(c), err)
	}

	err := unix.Exec(path, program.Arguments, program.Environment)
	return execError(path, workingDirectory(c), err)
}

// Monitor runs a container and returns its exit code. Separate must have run on this locked thread. start must fork
// a process with the given Host, and return its PID once that process has called Enter and Become. started is called
// when Exec requests are being served.
func Monitor(c *Config, environment []string, start func(*Host) (int, error), started func()) (int, error) {
	// All children are forked from this thread, because it alone has the PID namespace and the bounding set.
	if err := unix.Unshare(unix.CLONE_NEWPID); err != nil {
		return 0, fmt.Errorf("create a PID namespace: %w", err)
	}

	store, err := newStore()
	if err != nil {
		return 0, err
	}

	host := inheritHost(c, store)
	main, err := start(host) // its pivot_root changes this process's root as well
	host.Close()
	if err != nil {
		return 0, err
	}

	limits := slices.DeleteFunc(c.limits(), func(l Limit) bool { // these could crash the monitor
		return slices.Contains([]int{unix.RLIMIT_AS, unix.RLIMIT_DATA, unix.RLIMIT_CPU, unix.RLIMIT_NPROC}, l.Resource)
	})
	if err := confine(c, limits); err != nil {
		return 0, err
	}

	p := &monitor{
		config: c, environment: environment, main: main, store: store,
		ended: make(chan syscall.WaitStatus, 1),
	}

	requests := make(chan *request)
	go p.accept(requests)
	started()
	status := p.wait(requests)
	_, _ = unix.Write(descriptorStatus, []byte(strconv.Itoa(int(status))))
	return exitCode(status), nil
}

// wait forwards signals and serves requests until the main process exits.
func (p *monitor) wait(requests <-chan *request) syscall.WaitStatus {
	go p.reap()
	for {
		select {
		case status := <-p.ended:
			return status
		case received := <-heard:
			p.forward(received.(syscall.Signal))
		case r := <-requests:
			p.exec(r)
		}
	}
}

// reap reaps all children and orphans.
func (p *monitor) reap() {
	for {
		var status syscall.WaitStatus
		pid, err := syscall.Wait4(-1, &status, 0, nil)
		if err == syscall.EINTR {
			continue
		}
		if err != nil { // ECHILD occurs only after the main process has exited
			return
		}

		if pid == p.main {
			p.ended <- status
		}
	}
}

// forward sends a signal to the workload, translating a termination request to its stop signal.
func (p *monitor) forward(received syscall.Signal) {
	switch received {
	case syscall.SIGCHLD, syscall.SIGURG, syscall.SIGPIPE:
		return
	case syscall.SIGTERM:
		if p.config.StopSignal > 0 {
			received = syscall.Signal(p.config.StopSignal)
		}
	}

	_ = syscall.Kill(p.main, received)
}

func exitCode(status syscall.WaitStatus) int {
	if status.Signaled() {
		return 128 + int(status.Signal())
	}
	return status.ExitStatus()
}

// MergeVariables joins lists of NAME=value; a later value replaces an earlier one in place.
func MergeVariables(lists ...[]string) []string {
	var merged []string
	place := map[string]int{}
	for _, list := range lists {
		for _, variable := range list {
			name, _, found := strings.Cut(variable, "=")
			if !found || name == "" {
				continue
			}
			if n, seen := place[name]; seen {
				merged[n] = variable
				continue
			}

			place[name] = len(merged)
			merged = append(merged, variable)
		}
	}

	return merged
}
