package runnerdtest

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
)

// EnvironmentPrograms is the environment variable for a directory of prebuilt binaries. make vm sets it, because the VM
// has no Go toolchain.
const EnvironmentPrograms = "COLLOID_TEST_PROGRAMS"

// build builds cmd/runnerd once per test binary, unless it is there already.
var build = sync.OnceValues(func() (string, error) {
	if directory := os.Getenv(EnvironmentPrograms); directory != "" {
		return filepath.Join(directory, "runnerd"), nil
	}

	directory, err := os.MkdirTemp("", "runnerd-build-")
	if err != nil {
		return "", err
	}

	path := filepath.Join(directory, "runnerd")
	if err := testenv.Build(directory, "./cmd/runnerd", "./cmd/runnerd-shim"); err != nil {
		return "", err
	}

	built = directory
	return path, os.Chmod(directory, 0o755)
})

// Static returns the path of a statically linked runnerd. The test binary may be dynamically linked, and then cannot
// run in a sandbox.
func Static(t testing.TB) string {
	t.Helper()
	path, err := build()
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// built is the directory that Cleanup removes.
var built string

// Cleanup removes the built binaries. Call it from TestMain.
func Cleanup() {
	if built != "" {
		os.RemoveAll(built)
	}
}

// Daemon is a runnerd process.
type Daemon struct {
	t         testing.TB
	Directory string
	Policy    string
	UID       int      // 0 runs it as the test's user
	Arguments []string // additional arguments
	// ControlGroup is the cgroup directory to start the daemon in. Empty means the test's own.
	ControlGroup string
	Worker       string // Go package to install as runnerd-wasm; empty means the real worker
	Log          string
	Capabilities []uintptr // the bounding set; nil keeps that of the test
	command      *exec.Cmd
	supply       int
}

// Run starts the daemon.
func (d *Daemon) Run(t testing.TB) {
	t.Helper()
	d.t = t
	path, err := build()
	if err != nil {
		t.Fatal(err)
	}
	if d.Worker != "" {
		path = withWorker(t, path, d.Worker)
	}

	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}

	child := os.NewFile(uintptr(pair[1]), "supply")
	defer child.Close()

	d.supply = pair[0]
	d.command = exec.Command(path, "--launcher-fd", "3", "--directory", d.Directory, "--policy", d.Policy)
	d.command.Args = append(d.command.Args, d.Arguments...)
	d.command.ExtraFiles = []*os.File{child}
	d.Log = d.Directory + ".log"

	log, err := os.OpenFile(d.Log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()

	d.command.Stderr = log
	d.command.SysProcAttr = &syscall.SysProcAttr{}
	if d.UID != 0 {
		d.command.SysProcAttr.Credential = &syscall.Credential{Uid: uint32(d.UID), Gid: uint32(d.UID)}
	}

	if d.ControlGroup != "" {
		group, err := os.Open(d.ControlGroup)
		if err != nil {
			t.Fatal(err)
		}
		defer group.Close()
		d.command.SysProcAttr.UseCgroupFD, d.command.SysProcAttr.CgroupFD = true, int(group.Fd())
	}

	if err := d.startBounded(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(d.Kill)
}

// startBounded starts the command from a thread whose bounding set is d.Capabilities.
func (d *Daemon) startBounded() error {
	if d.Capabilities == nil {
		return d.command.Start()
	}

	started := make(chan error)
	go func() {
		runtime.LockOSThread() // the thread ends with this goroutine
		for capability := range uintptr(unix.CAP_LAST_CAP + 1) {
			if !slices.Contains(d.Capabilities, capability) {
				_ = unix.Prctl(unix.PR_CAPBSET_DROP, capability, 0, 0, 0) // an older kernel knows fewer
			}
		}
		started <- d.command.Start()
	}()

	return <-started
}

// PID returns the daemon's process ID.
func (d *Daemon) PID() int { return d.command.Process.Pid }

// Kill sends SIGKILL to the daemon.
func (d *Daemon) Kill() {
	if d.command == nil {
		return
	}
	_ = d.command.Process.Kill()
	_ = d.command.Wait()
	unix.Close(d.supply)
	d.command = nil
}

// LeaveLauncher closes the launcher socket and waits for the daemon to exit.
func (d *Daemon) LeaveLauncher() error {
	unix.Close(d.supply)
	defer func() { d.command = nil }()

	done := make(chan error, 1)
	go func() { done <- d.command.Wait() }()
	select {
	case err := <-done:
		return err
	case <-time.After(Timeout):
		_ = d.command.Process.Kill()
		return <-done
	}
}

// Supply sends arbitrary descriptors over the launcher socket.
func (d *Daemon) Supply(descriptors ...int) error {
	return unix.Sendmsg(d.supply, []byte("meshd"), unix.UnixRights(descriptors...), nil, 0)
}

// Connect passes the daemon a new meshd connection over the launcher socket.
func (d *Daemon) Connect() *Client {
	d.t.Helper()
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		d.t.Fatal(err)
	}

	err = d.Supply(pair[1])
	unix.Close(pair[1])
	if err != nil {
		d.t.Fatal(err)
	}

	return Accept(d.t, FileConn(d.t, pair[0]))
}

// ResidentKiB returns the resident memory of a process.
func ResidentKiB(pid int) int {
	text, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/status")
	if err != nil {
		return 0
	}

	for line := range strings.SplitSeq(string(text), "\n") {
		if value, found := strings.CutPrefix(line, "VmRSS:"); found {
			kib, _ := strconv.Atoi(strings.TrimSuffix(strings.TrimSpace(value), " kB"))
			return kib
		}
	}

	return 0
}

// module builds a module of 2 MB once per test binary, in the directory of the programs.
var module = sync.OnceValues(func() (string, error) {
	program, err := build()
	if err != nil {
		return "", err
	}
	if directory := os.Getenv(EnvironmentPrograms); directory != "" {
		return filepath.Join(directory, "hello.wasm"), nil
	}

	path := filepath.Join(filepath.Dir(program), "hello.wasm")
	return path, testenv.BuildModule(path, "./examples/hello-wasm")
})

// LargeModule returns the path of examples/hello-wasm, which takes a second or so to compile.
func LargeModule(t testing.TB) string {
	t.Helper()
	path, err := module()
	if err == nil {
		_, err = os.Stat(path)
	}
	if os.IsNotExist(err) {
		t.Skip("hello.wasm is missing, and Go is not installed to build it")
	}
	if err != nil {
		t.Fatal(err)
	}

	return path
}

// withWorker returns a copy of runnerd next to which the given package is installed as the Wasm worker.
func withWorker(t testing.TB, runnerd, worker string) string {
	t.Helper()
	directory := t.TempDir()
	for _, command := range []*exec.Cmd{
		exec.Command("cp", runnerd, runnerd+"-shim", directory),
		exec.Command("go", "build", "-ldflags=-s", "-o", filepath.Join(directory, "runnerd-wasm"), worker),
	} {
		command.Env = append(os.Environ(), "CGO_ENABLED=0")
		if output, err := command.CombinedOutput(); err != nil {
			t.Fatalf("%v: %v: %s", command, err, output)
		}
	}

	return filepath.Join(directory, "runnerd")
}
