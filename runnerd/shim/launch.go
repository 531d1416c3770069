package shim

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/idle"
	"colloid.net/internal/resident"
	"colloid.net/runnerd/procfs"
	"colloid.net/runnerd/sandbox"
)

// launchTimeout is how long a shim may take to start the workload.
const launchTimeout = 20 * time.Second

// lean is the environment of shims and stages, which minimizes their memory use.
var lean = []string{"GOMAXPROCS=1", "GOGC=25", "GOMEMLIMIT=8MiB", "GOTRACEBACK=none"}

// Started identifies a shim and the workload that it runs or watches.
type Started struct {
	Shim     procfs.Process
	Workload procfs.Process
}

// Launch starts a shim and waits for the workload to run. binary is the verified executable, or nil in watch mode. On
// error the shim exits. The caller must reap Started.Shim whenever it is set.
func Launch(c *Config, binary *os.File) (Started, error) {
	c.binary, c.extra = binary != nil, len(c.Extra)+len(c.Standard)
	c.attached = c.Standard != nil
	if c.extra > extraMax {
		return Started{}, fmt.Errorf("cannot start a shim: %d extra descriptors, expected at most %d", c.extra, extraMax)
	}

	launched, ready, err := fork(c, binary)
	started := Started{Shim: launched}
	if err != nil {
		return started, err
	}
	defer ready.Close()

	_ = ready.SetReadDeadline(time.Now().Add(launchTimeout))
	started.Workload, err = readWord(bufio.NewReaderSize(ready, 4096))
	return started, err
}

// fork starts and configures a shim and returns its reply pipe. launched may be set even on error.
func fork(c *Config, binary *os.File) (launched procfs.Process, ready *os.File, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("cannot start a shim: %w", err)
		}
	}()

	contents := ^uintptr(0) // stays closed
	if c.hasFiles() {
		packed, err := c.Sandbox.PackContents()
		if err != nil {
			return launched, nil, err
		}
		defer packed.Close()
		contents = packed.Fd()
	}

	configRead, configWrite, err := os.Pipe()
	if err != nil {
		return launched, nil, err
	}
	defer configWrite.Close()

	readyRead, readyWrite, err := os.Pipe()
	if err != nil {
		configRead.Close()
		return launched, nil, err
	}
	defer readyWrite.Close()
	defer func() {
		if err != nil {
			readyRead.Close()
			ready = nil
		}
	}()

	if binary == nil {
		binary = configRead // placeholder for a fixed descriptor number
	}

	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		configRead.Close()
		return launched, nil, err
	}

	files := []uintptr{null.Fd(), null.Fd(), null.Fd(), configRead.Fd(), binary.Fd(), readyWrite.Fd(), contents}
	for i, extra := range slices.Concat(c.Extra, c.Standard) {
		files = placeExtra(files, i, extra.Fd())
	}

	pid, err := forkSelf(ArgumentShim, files, &syscall.SysProcAttr{Setsid: true}, c.mark(), resident.Variable())
	null.Close()
	configRead.Close()
	if err != nil {
		return launched, nil, err
	}

	launched, err = procfs.Find(pid)
	_ = configWrite.SetWriteDeadline(time.Now().Add(launchTimeout))
	_, writeErr := configWrite.Write(c.record().Encode())
	return launched, readyRead, errors.Join(err, writeErr)
}

// readWord reads the shim's one-line reply.
func readWord(from *bufio.Reader) (procfs.Process, error) {
	line, err := from.ReadSlice('\n')
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return procfs.Process{}, fmt.Errorf("the workload did not start within %v: check the host's load", launchTimeout)
	}
	if err != nil && !errors.Is(err, bufio.ErrBufferFull) { // truncate a long reply
		return procfs.Process{}, errors.New("the shim exited without replying")
	}
	return parseWord(strings.TrimSuffix(string(line), "\n"))
}

// parseWord parses "ok PID TICKS". Any other reply is an error message.
func parseWord(word string) (procfs.Process, error) {
	var p procfs.Process
	numbers, found := strings.CutPrefix(word, "ok ")
	pid, ticks, both := strings.Cut(numbers, " ")
	n, err1 := strconv.ParseUint(pid, 10, 31)
	p.PID = int(n)
	var err2 error
	p.StartTicks, err2 = strconv.ParseUint(ticks, 10, 64)

	parsed := err1 == nil && err2 == nil && p.PID != 0
	if !found || !both || !parsed {
		return procfs.Process{}, fmt.Errorf("%s", cmp.Or(strings.TrimPrefix(word, "error "), "empty reply from the shim"))
	}

	return p, nil
}

// program is the path of the shim binary; see UseProgram.
var program = "/proc/self/exe"

// programDescriptor is the minimum descriptor number for the shim binary, above those that children inherit.
const programDescriptor = 500

// UseProgram selects the runnerd-shim binary at path. It keeps the file open, so an upgrade does not affect a running
// runnerd. Call it before the first Launch.
func UseProgram(path string) error {
	low, err := unix.Open(path, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open %s: %w", path, err)
	}
	defer unix.Close(low)

	// Use a high number, so that a child's inherited descriptors cannot overwrite it before exec.
	fd, err := unix.FcntlInt(uintptr(low), unix.F_DUPFD_CLOEXEC, programDescriptor)
	if err != nil {
		return fmt.Errorf("keep %s open: %w", path, err)
	}

	program = fmt.Sprintf("/proc/self/fd/%d", fd)
	return nil
}

// forkSelf starts this binary again with files as descriptors 0, 1, 2, ... The path refers to the open binary, even
// after an upgrade has replaced the file.
func forkSelf(argument string, files []uintptr, attributes *syscall.SysProcAttr, variables ...string) (pid int, err error) {
	idle.WithNormalTimers(func() { // workloads inherit the setting
		pid, err = syscall.ForkExec(program, []string{"runnerd", argument}, &syscall.ProcAttr{
			Dir:   "/",
			Env:   append(variables, lean...),
			Files: files,
			Sys:   attributes,
		})
	})
	return pid, err
}

// closeOnExec marks all descriptors from 3 up as close-on-exec.
func closeOnExec() {
	if err := unix.CloseRange(3, ^uint(0)>>33, unix.CLOSE_RANGE_CLOEXEC); err != nil {
		panic("cannot keep descriptors from workloads, which needs Linux 5.15: " + err.Error())
	}
}

// IsolateDescriptors keeps runnerd's inherited descriptors from leaking to its children.
func IsolateDescriptors() { closeOnExec() }

// OutputMax is the number of bytes of a health probe's output that Run keeps.
const OutputMax = 4096

// Run executes a health probe as the workload's user and kills it after the timeout. It returns the exit code and the
// first OutputMax bytes of output.
func Run(c *Config, binary *os.File, timeout time.Duration) (code int, output string, err error) {
	read, write, err := os.Pipe()
	if err != nil {
		return UnknownCode, "", err
	}
	defer read.Close()

	_ = write.Chmod(0o666) // lets the probe reopen /dev/stdout
	var text bytes.Buffer
	var reader sync.WaitGroup
	reader.Go(func() { _, _ = io.Copy(&head{&text}, read) })
	code, err = runProbe(c, binary, write, timeout)
	write.Close()
	_ = read.SetReadDeadline(time.Now().Add(time.Second)) // a daemonized child may hold the pipe open
	reader.Wait()
	return code, text.String(), err
}

func runProbe(c *Config, binary, output *os.File, timeout time.Duration) (int, error) {
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return UnknownCode, err
	}
	defer null.Close()

	if c.Sandbox != nil {
		return runInside(c, null, output, timeout)
	}

	c.binary = true
	stage, err := forkStage(c, [3]uintptr{null.Fd(), output.Fd(), output.Fd()}, binary.Fd(), nil)
	if err != nil {
		return UnknownCode, err
	}
	defer stage.close()

	process, err := procfs.Find(stage.pid)
	if err == nil && len(c.Cgroup) > 0 {
		err = c.Cgroup.Add(stage.pid)
	}
	if err == nil {
		err = stage.release()
	}
	if err == nil && !process.Wait(timeout, nil) {
		err = fmt.Errorf("took longer than %v: %w", timeout, os.ErrDeadlineExceeded)
	}

	procfs.Tree{Session: stage.pid, Root: process, Keep: os.Getpid()}.Kill()
	var status unix.WaitStatus
	for {
		if _, waitErr := unix.Wait4(stage.pid, &status, 0, nil); waitErr != unix.EINTR {
			break
		}
	}

	if err != nil {
		return UnknownCode, err
	}

	code, _ := exitCode(status)
	return code, nil
}

// runInside implements Run for a sandbox, whose monitor starts the process.
func runInside(c *Config, null, output *os.File, timeout time.Duration) (int, error) {
	exec := sandbox.Exec{Arguments: c.Arguments, Environment: c.Environment}
	process, err := exec.Start(c.Directory, [3]*os.File{null, output, output})
	if err != nil {
		return UnknownCode, err
	}
	defer process.Close()
	return process.Wait(timeout)
}

// head keeps the first 4 KiB written to it.
type head struct{ to *bytes.Buffer }

func (t *head) Write(text []byte) (int, error) {
	t.to.Write(text[:min(len(text), max(0, OutputMax-t.to.Len()))])
	return len(text), nil
}
