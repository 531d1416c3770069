package shim

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/runnerd/procfs"
	"colloid.net/runnerd/record"
	"colloid.net/runnerd/sandbox"
)

const (
	// lockTimeout is how long a new shim waits for its predecessor to exit.
	lockTimeout = 2 * time.Second
	// drainTimeout is how long output is read after the last process is killed.
	drainTimeout = 2 * time.Second
	// lateAfter is how long a shim keeps the volumes of a workload that has exited.
	lateAfter = 2 * time.Second
	// shutdownTimeout is how long a host lets processes run after SIGTERM. It is systemd's default.
	shutdownTimeout = 90 * time.Second
)

// Main implements "runnerd shim". It returns the exit status of the shim itself.
func Main() int {
	closeOnExec()

	// Caught, not ignored: an ignored signal would stay ignored in the workload.
	signal.Notify(make(chan os.Signal, 1), unix.SIGHUP, unix.SIGPIPE, unix.SIGTERM, unix.SIGINT)
	ready := os.NewFile(descriptorReady, "ready")
	config, err := readConfig(os.NewFile(descriptorConfig, "config"))
	var s *shim
	if err == nil {
		s, err = prepare(config)
		if err == nil {
			err = s.start()
		}
	}

	if err != nil {
		fmt.Fprintf(ready, "error %s\n", strings.ReplaceAll(err.Error(), "\n", " "))
		return 1
	}

	stopWatching := s.watchShutdown()
	s.tell(ready)
	ready.Close()
	code, reason := s.wait()
	time.AfterFunc(lateAfter, func() { s.late <- struct{}{} })
	stopWatching()
	s.recordExit(code, reason)
	s.finish()
	return 0
}

// SignalStopping tells a shim that runnerd is stopping its workload for good. The shim records that too, because
// runnerd does not wait for its own record, and may die before that is written.
const SignalStopping = unix.SIGUSR1

const fileStopping = "stopping"

// IsStopping reports whether the shim of the instance in directory has received SignalStopping.
func IsStopping(directory string) bool {
	_, err := os.Lstat(filepath.Join(directory, fileStopping))
	return err == nil
}

// watchShutdown takes SIGTERM as a sign that the host is shutting down, and so is signalling the workload too. When
// stop returns, every signal that has arrived is accounted for.
func (s *shim) watchShutdown() (stop func()) {
	signals, done := make(chan os.Signal, 2), make(chan struct{})
	signal.Notify(signals, unix.SIGTERM, SignalStopping)
	go func() {
		defer close(done)
		for received := range signals {
			if received == SignalStopping {
				_ = os.WriteFile(s.path(fileStopping), nil, 0o600) // runnerd's own record says the same
			} else {
				s.interrupt()
			}
		}
	}()

	return func() {
		signal.Stop(signals)
		close(signals)
		<-done
	}
}

// tell reports the workload's process to runnerd.
func (s *shim) tell(ready io.Writer) {
	fmt.Fprintf(ready, "ok %d %d\n", s.workload.PID, s.workload.StartTicks)
}

// shim is one running shim.
type shim struct {
	config   *Config
	self     procfs.Process
	lock     *os.File
	keep     *os.File // holds the log FIFO open until the workload exits
	reader   *os.File
	drained  chan struct{}
	workload procfs.Process
	status   *os.File // pipe for the workload's wait status; nil without a sandbox monitor
	// interruptedUntil is the boot time, in nanoseconds, until which an exit is not the workload's own decision.
	interruptedUntil atomic.Int64
	// late gets one value when the shim has outlived its workload by lateAfter.
	late chan struct{}
}

// interrupt notes that the host or Colloid is ending the workload.
func (s *shim) interrupt() { s.interruptedUntil.Store(int64(procfs.BootTime() + shutdownTimeout)) }

func (s *shim) path(name string) string { return filepath.Join(s.config.Directory, name) }

// prepare acquires the instance lock and opens the log pipe.
func prepare(config *Config) (*shim, error) {
	s := &shim{config: config, workload: config.Root, drained: make(chan struct{}), late: make(chan struct{}, 1)}
	return s, s.takeDirectory()
}

// takeDirectory claims the instance's directory for this shim.
func (s *shim) takeDirectory() (err error) {
	s.self, err = procfs.Find(os.Getpid())
	if err != nil {
		return err
	}
	s.lock, err = lockFile(s.path(FileLock))
	if err != nil {
		return err
	}
	if err := s.openPipe(); err != nil {
		return fmt.Errorf("shim: open log pipe: %w", err)
	}

	return record.Keep(s.path(FileShim), processRecord(s.self))
}

// lockFile takes the lock of the instance. The descriptor is closed on exec: only shims hold it.
func lockFile(path string) (*os.File, error) {
	file, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return nil, err
	}

	for deadline := time.Now().Add(lockTimeout); ; time.Sleep(10 * time.Millisecond) {
		err = unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if err == nil {
			return file, nil
		}
		if time.Now().After(deadline) {
			file.Close()
			return nil, errors.New("shim: another shim is still supervising this instance")
		}
	}
}

// Locked reports whether a shim is supervising the instance in directory.
func Locked(directory string) bool {
	file, err := os.OpenFile(filepath.Join(directory, FileLock), os.O_RDWR|unix.O_NOFOLLOW, 0)
	if err != nil {
		return false
	}
	defer file.Close()
	return unix.Flock(int(file.Fd()), unix.LOCK_SH|unix.LOCK_NB) != nil
}

// openPipe opens the log FIFO, creating it if necessary. The workload also opens it read-write, so if the shim dies,
// the workload blocks rather than getting SIGPIPE.
func (s *shim) openPipe() error {
	path := s.path(FilePipe)
	if err := unix.Mkfifo(path, 0o600); err != nil && err != unix.EEXIST {
		return err
	}

	if world := s.config.Sandbox; world != nil { // its init gives the pipe to the workload's user
		if err := os.Lchown(path, int(world.UIDBase), int(world.GIDBase)); err != nil {
			return err
		}
	} else if s.config.Identity { // so that the workload may open /dev/stdout again
		if err := os.Lchown(path, int(s.config.UID), int(s.config.GID)); err != nil {
			return err
		}
	}

	var stat unix.Stat_t
	if err := unix.Lstat(path, &stat); err != nil || stat.Mode&unix.S_IFMT != unix.S_IFIFO {
		return errors.New("not a pipe")
	}

	var err error
	s.keep, err = os.OpenFile(path, os.O_RDWR|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	s.reader, err = os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}

	log, err := openLog(s.config.Directory, s.config.LogRate)
	if err != nil {
		return err
	}

	if len(s.config.Journal) > 0 {
		log.journal, err = openJournal(JournalSocket, s.config.Journal)
		if err != nil {
			return err
		}
	}

	go func() {
		defer close(s.drained)
		if s.config.DiscardsOutput {
			_, _ = io.Copy(io.Discard, s.reader) // drain meets the same end of the pipe, and closes the log
		}
		log.drain(s.reader)
	}()

	return nil
}

func processRecord(p procfs.Process) record.Record {
	r := record.Record{}
	r.SetInt("pid", int64(p.PID))
	r.SetUint("ticks", p.StartTicks)
	r.Set("boot", procfs.BootID())
	return r
}

// start records the workload's PID and only then lets it run.
func (s *shim) start() error {
	if s.config.Watch {
		if !s.workload.Alive() {
			return errors.New("shim: the watched process has exited")
		}
		return s.attachVolume()
	}

	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("shim: become subreaper: %w", err)
	}

	s.config.takeStandard()
	defer s.config.CloseStandard()

	stage, err := s.startStage()
	if err != nil {
		return err
	}
	defer stage.close()

	s.workload, err = procfs.Find(stage.pid)
	if err != nil {
		return fmt.Errorf("shim: the setup process exited immediately: %w", err)
	}

	if len(s.config.Cgroup) > 0 {
		if err := s.config.Cgroup.Add(stage.pid); err != nil {
			return err
		}
	}

	if err := record.Keep(s.path(FileRun), processRecord(s.workload)); err != nil {
		return err
	}

	s.config.Session = stage.pid
	if err := sandbox.SetSysctls(s.config.Sandbox, stage.pid); err != nil {
		return err
	}
	if err := s.attachVolume(); err != nil {
		return err
	}

	return stage.release()
}

// stageProcess is a stage waiting for its start signal.
type stageProcess struct {
	pid      int
	goWrite  *os.File
	failures *os.File
}

func (p *stageProcess) close() {
	p.goWrite.Close()
	p.failures.Close()
}

func (s *shim) startStage() (*stageProcess, error) {
	null, err := os.Open(os.DevNull)
	if err != nil {
		return nil, err
	}
	defer null.Close()

	standard := [3]uintptr{null.Fd(), s.keep.Fd(), s.keep.Fd()}
	for i, file := range s.config.Standard {
		standard[i] = file.Fd()
	}

	var host *sandbox.Host
	if s.config.hasFiles() {
		s.config.Sandbox.Contents = os.NewFile(descriptorContents, "contents")
	}
	if s.config.Sandbox != nil {
		host, s.status, err = sandbox.OpenHost(s.config.Sandbox, s.config.Directory, idleStage)
		if err != nil {
			return nil, err
		}
		defer host.Close()
	}

	stage, err := forkStage(s.config, standard, descriptorBinary, host)
	unix.Close(descriptorBinary)
	s.config.dropExtra()
	return stage, err
}

// forkStage starts the stage with the given standard I/O and workload binary, in the sandbox's namespaces if there is
// one.
func forkStage(c *Config, standard [3]uintptr, binary uintptr, host *sandbox.Host) (*stageProcess, error) {
	var pipes [3][2]*os.File
	closeEnds := func(end int) {
		for _, pipe := range pipes {
			if pipe[end] != nil {
				pipe[end].Close()
			}
		}
	}

	for i := range pipes {
		read, write, err := os.Pipe()
		if err != nil {
			closeEnds(0)
			closeEnds(1)
			return nil, fmt.Errorf("shim: pipe: %w", err)
		}
		pipes[i] = [2]*os.File{read, write}
	}

	config, word, failures := pipes[0], pipes[1], pipes[2]
	files := append(standard[:], config[0].Fd(), binary, word[0].Fd(), failures[1].Fd())
	var pid int
	var err error
	if host != nil {
		files = append(files, host.Descriptors()...)
	}

	files = c.forwardExtra(files)
	if host == nil {
		pid, err = forkSelf(ArgumentStage, files, &syscall.SysProcAttr{Setsid: true})
	} else {
		pid, err = host.Fork(func() (int, error) { return forkSelf(ArgumentStage, files, host.Attributes()) })
	}

	config[0].Close()
	word[0].Close()
	failures[1].Close()
	if err == nil {
		_, err = config[1].Write(c.record().Encode())
	}

	config[1].Close()
	stage := &stageProcess{pid: pid, goWrite: word[1], failures: failures[0]}
	if err != nil {
		stage.close()
		return nil, fmt.Errorf("shim: start the setup process: %w", err)
	}

	return stage, nil
}

// release signals the stage to start and waits until it executes the workload or fails.
func (p *stageProcess) release() error {
	if _, err := p.goWrite.Write([]byte{1}); err != nil {
		return fmt.Errorf("shim: the setup process exited early: %w", err)
	}
	return p.result()
}

// result returns nil once the workload has started, or else the stage's error.
func (p *stageProcess) result() error {
	failure, _ := io.ReadAll(io.LimitReader(p.failures, 1024))
	if len(failure) > 0 {
		return errors.New(string(failure))
	}
	return nil
}

// wait waits for the workload's main process and returns its exit status.
func (s *shim) wait() (code int, reason string) {
	if s.config.Watch {
		s.workload.Wait(-1, nil)
		return UnknownCode, "its shim was killed, so its exit code is unknown"
	}

	for {
		var status unix.WaitStatus
		pid, err := unix.Wait4(-1, &status, 0, nil)
		switch {
		case err == unix.EINTR:
		case err != nil:
			return UnknownCode, "its exit code could not be read"
		case pid == s.workload.PID:
			return exitCode(s.inner(status))
		}
	}
}

// inner returns the workload's status as reported by the init, or outer if the init was killed.
func (s *shim) inner(outer unix.WaitStatus) unix.WaitStatus {
	if s.status == nil {
		return outer
	}
	text, _ := io.ReadAll(io.LimitReader(s.status, 16)) // cannot block, because the writer has exited
	if inner, err := strconv.Atoi(string(text)); err == nil {
		return unix.WaitStatus(inner)
	}
	return outer
}

func exitCode(status unix.WaitStatus) (int, string) {
	if status.Signaled() {
		return 128 + int(status.Signal()), fmt.Sprintf("killed by signal %d (%s)", status.Signal(), status.Signal())
	}
	return status.ExitStatus(), fmt.Sprintf("exited with code %d", status.ExitStatus())
}

func (s *shim) recordExit(code int, reason string) {
	r := processRecord(s.workload)
	r.SetInt("code", int64(code))
	r.Set("reason", reason)
	if int64(procfs.BootTime()) < s.interruptedUntil.Load() {
		r.Set("interrupted", "true")
	}

	_ = record.Keep(s.path(FileExit), r) // on failure, runnerd reports an unknown exit code
}

// finish kills leftover processes, drains the log and reaps zombies.
func (s *shim) finish() {
	s.config.Cgroup.Kill()
	tree := procfs.Tree{Session: s.config.Session, Root: s.workload, Adopter: s.self, Keep: s.self.PID}
	if s.config.Watch {
		tree.Adopter = procfs.Process{}
	}

	tree.Kill()

	for {
		pid, err := syscall.Wait4(-1, nil, syscall.WNOHANG, nil)
		if pid <= 0 || err != nil {
			break
		}
	}

	s.keep.Close()
	select {
	case <-s.drained:
	case <-time.After(drainTimeout):
	}
}
