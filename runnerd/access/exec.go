package access

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/audit"
	"colloid.net/internal/background"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/attach"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/sandbox"
	"colloid.net/runnerd/shim"
)

// execRequest is an operator's exec or cp request.
type execRequest struct {
	arguments     []string
	user          string
	directory     string
	environment   []string
	terminal      bool
	input         bool
	rows, columns uint16

	copy bool
	path string
	into bool
}

func requestOf(x *runnerpb.Exec) *execRequest {
	return &execRequest{
		arguments: x.Arguments, user: x.User, environment: x.Environment, directory: x.Directory,
		terminal: x.Terminal, input: x.Input, rows: uint16(x.Rows), columns: uint16(x.Columns),
	}
}

func copyRequestOf(c *runnerpb.Copy) *execRequest {
	return &execRequest{copy: true, path: c.Path, into: c.Into, input: c.Into}
}

// describe returns the action of an audit entry. Arguments are often passwords, so it has only their number, unless showsArguments is set.
func (r *execRequest) describe(showsArguments bool) string {
	switch {
	case r.copy && r.into:
		return fmt.Sprintf("copy into %.200q", r.path)
	case r.copy:
		return fmt.Sprintf("copy from %.200q", r.path)
	}

	as := ""
	if r.user != "" {
		as = fmt.Sprintf(" as %.64q", r.user)
	}

	isSignal := r.is(attach.CommandSignal) && r.validate() == nil
	if showsArguments || isSignal || len(r.arguments) == 0 {
		return fmt.Sprintf("exec %.200q%s", r.arguments, as)
	}
	return fmt.Sprintf("exec %.200q (arguments: %d)%s", r.arguments[0], len(r.arguments)-1, as)
}

// is reports whether the request is for one of the commands that runnerd implements.
func (r *execRequest) is(command string) bool {
	return len(r.arguments) > 0 && r.arguments[0] == command
}

func (r *execRequest) validate() error {
	size := 0
	for _, word := range slices.Concat(r.arguments, r.environment, []string{r.user, r.directory}) {
		size += len(word)
		if strings.ContainsRune(word, 0) {
			return errors.New("an argument contains a zero byte")
		}
	}

	validPath := r.path != "" && len(r.path) <= attach.PathMax && !strings.ContainsRune(r.path, 0)
	switch {
	case r.copy && !validPath:
		return fmt.Errorf("path of %d bytes, expected 1 to %d without zero bytes", len(r.path), attach.PathMax)
	case !r.copy && (len(r.arguments) == 0 || r.arguments[0] == ""):
		return errors.New("no command was given")
	case r.is(attach.CommandSignal) && (len(r.arguments) != 2 || attach.Signals[r.arguments[1]] == 0):
		return errors.New("that signal cannot be sent")
	case len(r.arguments) > attach.ArgumentsMax || size > attach.ArgumentsSizeMax:
		return fmt.Errorf("%d arguments totalling %d bytes, expected at most %d and %d", len(r.arguments), size,
			attach.ArgumentsMax, attach.ArgumentsSizeMax)
	}

	return nil
}

// subject returns the key of the workload whose grants and exec policy apply to an instance.
func (i Instance) subject() string { return cmp.Or(i.Spec.FilesOf, i.Key) }

// attachExec verifies an operator's grant and starts a command with the instance's user, cgroup and namespaces.
func (s *Server) attachExec(from *Session, channel uint64, i Instance, grant []byte, r *execRequest) {
	what := fmt.Sprintf("%s in %s %.100q", r.describe(s.host.AuditsArguments()), i.ID, i.subject())
	job, operator, err := s.permitExec(i, grant, r)
	if err != nil {
		s.process.Audit.Denied(from.Source(), what, err.Error())
		from.Reply(channel, err)
		return
	}

	s.process.Audit.Record(from.Source(), what, "allowed: grant of operator "+operator)
	s.grants.save(&s.process.Writer)

	s.execs++
	from.Pass(channel, func() (*os.File, error) {
		var ours, theirs *os.File
		err := s.awaitGrant(i)
		if err == nil && r.is(attach.CommandSignal) {
			err = i.Process.Signal(unix.Signal(attach.Signals[r.arguments[1]]))
		}
		if err == nil {
			ours, theirs, err = socketPair()
		}
		if err != nil {
			s.process.Audit.Record(audit.Source{}, what, "ended: "+err.Error())
			s.host.Post(func() { s.execs-- })
			return nil, err
		}

		if r.is(attach.CommandRestart) { // execute then runs no command, and only sends the client an exit status
			s.host.Do(func() { s.host.Restart(i.ID, "restarted by operator "+operator) })
		}

		go func() {
			outcome := s.execute(job, r, ours)
			s.host.Post(func() {
				s.execs--
				s.process.Audit.Record(audit.Source{}, what, "ended: "+outcome)
			})
		}()

		return theirs, nil
	})
}

// awaitGrant waits until the use of a grant and its audit entry are written, and checks that the instance still has the same
// process. It gives up early, because a command must not run long after its operator has left.
func (s *Server) awaitGrant(i Instance) error {
	err := background.ErrStalled
	select {
	case <-s.process.Writer.Flushed():
		err = s.process.Writer.Failure(s.grants.path)
	case <-time.After(background.AlarmAfter):
	}
	if err != nil {
		return fmt.Errorf("cannot record the use of the grant: %w", err)
	}

	var now Instance
	s.host.Do(func() { now, _ = s.host.Instance(i.ID) })
	if now.IsRunning != i.IsRunning || now.Process != i.Process {
		return errors.New("the instance is not running")
	}

	return nil
}

// permitExec checks a request against the instance and the current host policy, and consumes its grant. It returns the
// job to run and the operator's name.
func (s *Server) permitExec(i Instance, grant []byte, r *execRequest) (*backend.Job, string, error) {
	switch {
	case i.Spec.Runtime == workload.RuntimeWasm:
		return nil, "", errors.New("exec and cp are not supported for modules")
	case r.is(attach.CommandRestart) && i.Spec.Restart == workload.RestartNever:
		return nil, "", errors.New("its restart policy is never: restart the whole workload instead")
	case r.user != "" && i.Spec.Runtime != workload.RuntimeOCI:
		return nil, "", errors.New("--user works only in containers; host policy fixes the user of a process")
	case r.directory != "" && i.Spec.Runtime != workload.RuntimeOCI:
		return nil, "", errors.New("--workdir works only in containers")
	case i.Spec.FilesOf != "" && i.IsRunning:
		return nil, "", errors.New("the container serves one copy, and nothing else")
	case s.execs >= execsMax:
		return nil, "", fmt.Errorf("%d exec sessions are already open on this host: close one", execsMax)
	}

	if err := cmp.Or(r.validate(), s.process.Writer.Admit()); err != nil {
		return nil, "", err
	}

	job, signers, err := s.host.PermitExec(i.ID)
	if err != nil {
		return nil, "", err
	}

	operator, err := s.grants.use(grant, i.subject(), r.digest(), signers, time.Now())
	if errors.Is(err, errUnknownKey) {
		_, name, _ := workload.SplitKey(i.subject())
		err = fmt.Errorf("%w. %s", err, cmdline.ExecAdvice(i.Spec.Project, name))
	}
	if err != nil {
		return nil, "", err
	}
	return job, operator, nil
}

func socketPair() (ours, theirs *os.File, err error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, nil, err
	}

	for _, fd := range pair {
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF, 2*attach.BlockSize) // a smaller one is only slower
	}
	return os.NewFile(uintptr(pair[0]), "exec"), os.NewFile(uintptr(pair[1]), "exec"), nil
}

// program returns the shim configuration and executable for the request.
func (r *execRequest) program(job *backend.Job) (*shim.Config, *os.File, error) {
	if !r.copy && !r.is(attach.CommandConnect) {
		config, binary, err := job.Backend.Exec(job, r.arguments)
		if err != nil {
			return nil, nil, err
		}

		var defaults []string
		if r.terminal {
			defaults = []string{"TERM=xterm-256color"}
		}

		config.Environment = sandbox.MergeVariables(defaults, config.Environment, r.environment)
		if config.Sandbox != nil {
			config.Sandbox.User = r.user
			config.Sandbox.WorkingDirectory = r.directory
		}

		return config, binary, nil
	}

	// The shim binary implements copy and connect, so that they need no tool in the image.
	if job.Spec.Runtime == workload.RuntimeOCI {
		config, binary, err := job.Backend.Exec(job, r.containerArguments())
		if err == nil && r.copy && job.Spec.Container.RootManagesFiles() {
			config.Sandbox.User = "0:0"
		}
		return config, binary, err
	}

	binary, err := shim.OpenProgram()
	job.Config.Identity, job.Config.UID, job.Config.GID = backend.CanSwitchUser(), job.Permit.User.UID, job.Permit.User.GID
	job.Config.Arguments = r.shimArguments(".") // the process starts in the scratch directory
	return &job.Config, binary, err
}

// containerArguments is like shimArguments, for a container.
func (r *execRequest) containerArguments() []string {
	arguments := r.shimArguments("/")
	arguments[0] = "/proc/self/exe" // resolved by a process that runs the shim binary
	return arguments
}

// shimArguments returns the command line of the shim's program for the request. A copy is confined to root.
func (r *execRequest) shimArguments(root string) []string {
	if r.copy {
		return shim.CopyArguments(r.into, root, r.path)
	}
	return shim.ConnectArguments(strings.Join(r.arguments[1:], " "))
}

// execute runs a command over connection and returns its outcome for the audit log.
func (s *Server) execute(job *backend.Job, r *execRequest, connection *os.File) string {
	defer connection.Close()

	if r.is(attach.CommandRestart) || r.is(attach.CommandSignal) { // attachExec has done the work
		(&execution{connection: connection, frames: attach.NewWriter(connection)}).sendExit(attach.Exit{})
		return "done"
	}

	e := &execution{connection: connection, frames: attach.NewWriter(connection), gone: make(chan struct{}), quit: s.quit,
		tidies: r.copy && r.into}
	if !r.copy { // see execution.queue
		e.queue = newInputQueue(s.wideWindows)
	}

	var err error
	if job.Spec.FilesOf != "" {
		err = s.startCopyJob(e, job.ID, r)
	} else {
		err = e.start(job, r)
	}

	var exit attach.Exit
	if err != nil {
		exit = attach.Exit{Code: codeNotFound, Reason: backend.Shorten(err.Error())}
		if job.Spec.Runtime == workload.RuntimeOCI {
			exit.Code = codeNotInvoked
		}
	} else {
		exit = e.run()
	}

	e.sendExit(exit)
	if exit.Reason != "" {
		return fmt.Sprintf("exit %d (%s)", exit.Code, exit.Reason)
	}

	return fmt.Sprintf("exit %d", exit.Code)
}

const (
	// codeNotFound is the shell's exit code for a command that could not be started.
	codeNotFound = 127
	// codeNotInvoked takes its place in a container, as with `docker exec`.
	codeNotInvoked = 126
	// execDrain is how long to wait for more output on a terminal after a command exits, and pipeDrain on a pipe.
	execDrain = 500 * time.Millisecond
	pipeDrain = 3 * time.Second
	// exitFrameTimeout is generous, because the client loses the exit code if it expires, and it may be slow to read.
	exitFrameTimeout = 10 * time.Minute
	// execPollInterval is how often to check whether the client has disconnected.
	execPollInterval = 500 * time.Millisecond
)
