package sandbox

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unicode"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/unixsock"
	"colloid.net/runnerd/record"
)

// ExecsMax is the maximum number of concurrent Exec processes.
const ExecsMax = 32

const (
	requestMax = 192 << 10 // must fit the socket's buffer in one piece
	// requestTimeout is how long the monitor waits for the request on a new connection.
	requestTimeout = 5 * time.Second
)

// Exec describes an additional process to run in an instance.
type Exec struct {
	Arguments   []string
	Environment []string // added to the environment of the instance's program
	User        string   // like Config.User; "" uses the main process's
	Directory   string   // "" uses the main process's
	// Terminal makes standard input the controlling terminal.
	Terminal bool
	// KeepsChildren leaves the rest of the process group running if the process exits by itself, as `docker exec` does.
	KeepsChildren bool
}

func (x *Exec) record() record.Record {
	r := record.Record{}
	r["argument"] = x.Arguments
	r["variable"] = x.Environment
	r.Set("user", x.User)
	r.Set("directory", x.Directory)
	r.Set("terminal", strconv.FormatBool(x.Terminal))
	r.Set("children", strconv.FormatBool(x.KeepsChildren))
	return r
}

// Process is a process that Exec started.
type Process struct{ conn *net.UnixConn }

// Start asks the monitor of the instance in directory to start a process with three standard files. The
// process is killed with its session when the Process is closed.
func (x *Exec) Start(directory string, standard [3]*os.File) (*Process, error) {
	conn, err := dial(directory)
	if err != nil {
		return nil, err
	}

	rights := unix.UnixRights(int(standard[0].Fd()), int(standard[1].Fd()), int(standard[2].Fd()))
	_ = conn.SetDeadline(time.Now().Add(requestTimeout))
	_, _, err = conn.WriteMsgUnix(x.record().Encode(), rights, nil)
	if err == nil {
		err = readAnswer(conn)
	}
	if err != nil {
		conn.Close()
		return nil, err
	}

	_ = conn.SetDeadline(time.Time{})
	return &Process{conn}, nil
}

func readAnswer(conn *net.UnixConn) error {
	answer := make([]byte, 1024)
	n, err := conn.Read(answer)
	if err != nil {
		return fmt.Errorf("the container's monitor process does not respond: %w", err)
	}
	if text := string(answer[:n]); text != "ok" {
		return errors.New(strings.TrimPrefix(text, "error "))
	}

	return nil
}

// dial connects through a directory descriptor, because the path may exceed the socket address limit.
func dial(directory string) (*net.UnixConn, error) {
	parent, err := unix.Open(directory, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", directory, err)
	}
	defer unix.Close(parent)

	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}

	file := os.NewFile(uintptr(fd), FileControl)
	defer file.Close()

	name := filepath.Join("/proc/self/fd", strconv.Itoa(parent), FileControl)
	if err := unix.Connect(fd, &unix.SockaddrUnix{Name: name}); err != nil {
		return nil, fmt.Errorf("cannot connect to the container's monitor process: %w", err)
	}
	if err := unixsock.ProvePrivilege(fd, parent, FileControl); err != nil {
		return nil, err
	}

	conn, err := net.FileConn(file)
	if err != nil {
		return nil, err
	}

	unixConn, ok := conn.(*net.UnixConn)
	if !ok {
		conn.Close()
		return nil, errors.New("the control socket is not a unix socket")
	}

	return unixConn, nil
}

// Wait returns the exit code, or 128+n for signal n. It kills the process after timeout, unless that is 0.
func (p *Process) Wait(timeout time.Duration) (int, error) {
	if timeout > 0 {
		_ = p.conn.SetReadDeadline(time.Now().Add(timeout))
	}

	buffer := make([]byte, 64)
	n, err := p.conn.Read(buffer)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return -1, fmt.Errorf("took longer than %v: %w", timeout, os.ErrDeadlineExceeded)
	}
	if err != nil || n == 0 {
		return -1, errors.New("the instance exited before the command finished")
	}

	return parseExit(string(buffer[:n]))
}

// parseExit parses "exit N", the exit code of an exec process.
func parseExit(word string) (int, error) {
	number, found := strings.CutPrefix(word, "exit ")
	code, err := strconv.ParseUint(number, 10, 8)
	if !found || err != nil {
		return -1, fmt.Errorf("unexpected reply %.50q from the container's monitor process", word)
	}
	return int(code), nil
}

// parseSignal parses "signal N". It returns 0 for any other text.
func parseSignal(word string) syscall.Signal {
	number, found := strings.CutPrefix(word, "signal ")
	n, err := strconv.ParseUint(number, 10, 7)
	if !found || err != nil || n > signalMax {
		return 0
	}
	return syscall.Signal(n)
}

// Signal sends a signal to the process.
func (p *Process) Signal(number syscall.Signal) error {
	_, err := fmt.Fprintf(p.conn, "signal %d", int(number))
	return err
}

// Close kills the process if it is still running.
func (p *Process) Close() error { return p.conn.Close() }

// request is an Exec as the monitor received it.
type request struct {
	exec     Exec
	conn     *net.UnixConn
	standard [3]int
}

func (r *request) close() {
	for _, fd := range r.standard {
		if fd > 0 {
			unix.Close(fd)
		}
	}
	r.standard = [3]int{}
}

func (r *request) refuse(err error) {
	r.close()
	_, _ = fmt.Fprintf(r.conn, "error %.900s", err)
	r.conn.Close()
}

// accept serves the control socket. The socket is outside the sandbox, and only root on the host is served.
func (p *monitor) accept(requests chan<- *request) {
	file := os.NewFile(descriptorControl, FileControl)
	listener, err := net.FileListener(file)
	file.Close()
	if err != nil {
		return
	}

	for {
		conn, err := listener.Accept()
		if err != nil {
			return
		}

		stream, ok := conn.(*net.UnixConn)
		if !ok {
			conn.Close()
			continue
		}

		go p.serve(stream, requests)
	}
}

// serve answers the request for an edit, and passes one for a process on.
func (p *monitor) serve(conn *net.UnixConn, requests chan<- *request) {
	fields, descriptors, err := receive(conn)
	switch isEdit := fields.Get("edit") == "true"; {
	case err != nil:
	case isEdit && len(descriptors) == 2:
		err = p.edit(os.NewFile(uintptr(descriptors[0]), "list"), os.NewFile(uintptr(descriptors[1]), "contents"))
	case !isEdit && len(descriptors) == 3:
		requests <- &request{exec: parseExec(fields), conn: conn, standard: [3]int(descriptors)}
		return
	default:
		unixsock.Close(descriptors)
		err = errRequest
	}

	defer conn.Close()
	if err != nil {
		_, _ = fmt.Fprint(conn, checkedRefusal(fmt.Sprintf("error %.900s", err)))
		return
	}
	_, _ = fmt.Fprint(conn, "ok")
}

var errRequest = errors.New("malformed request: expected one record and its file descriptors")

func receive(conn *net.UnixConn) (record.Record, []int, error) {
	if err := unixsock.CheckPrivilege(conn); err != nil {
		return nil, nil, err
	}

	_ = conn.SetDeadline(time.Now().Add(requestTimeout))
	buffer, control := make([]byte, requestMax), make([]byte, unix.CmsgSpace(4*4))
	n, controlLength, flags, _, err := conn.ReadMsgUnix(buffer, control)
	if err != nil {
		return nil, nil, err
	}

	_ = conn.SetDeadline(time.Time{})
	descriptors, err := unixsock.Descriptors(control[:controlLength])
	for _, fd := range descriptors {
		unix.CloseOnExec(fd)
	}

	fields, parseErr := record.Parse(buffer[:n])
	parsed := err == nil && parseErr == nil
	truncated := flags&(unix.MSG_CTRUNC|unix.MSG_TRUNC) != 0
	if !parsed || truncated {
		unixsock.Close(descriptors)
		return nil, nil, errRequest
	}

	return fields, descriptors, nil
}

func parseExec(fields record.Record) Exec {
	return Exec{
		Arguments: fields["argument"], Environment: fields["variable"], User: fields.Get("user"),
		Directory: fields.Get("directory"), Terminal: fields.Get("terminal") == "true", KeepsChildren: fields.Get("children") == "true",
	}
}

// exec starts the process of a request. It runs on the monitor's confined thread.
func (p *monitor) exec(r *request) {
	if running := p.execs.Load(); running >= ExecsMax {
		r.refuse(fmt.Errorf("%d exec processes are already running in the container; the limit is %d", running, ExecsMax))
		return
	}

	config := *p.config
	config.User = cmp.Or(r.exec.User, config.User)
	id, err := resolveUser(&config, openInside)
	if err != nil {
		r.refuse(err)
		return
	}
	if r.exec.Directory != "" {
		config.WorkingDirectory = r.exec.Directory
	}

	environment := withHome(MergeVariables(p.environment, r.exec.Environment), id.Home)
	program := Program{Arguments: r.exec.Arguments, Environment: environment}
	path, err := program.find(config.WorkingDirectory)
	if err != nil {
		r.refuse(err)
		return
	}

	reaper, err := forkReaper(reaperEnvironment(path, program, &r.exec), id, workingDirectory(&config), r.standard)
	if err != nil {
		r.refuse(fmt.Errorf("execute %s in %s: %w", path, workingDirectory(&config), err))
		return
	}

	r.close()
	p.execs.Add(1)
	go p.relay(r.conn, reaper)
}

// forkReaper starts a reaper in the container, and returns the connection to it.
func forkReaper(environment []string, id Identity, directory string, standard [3]int) (*os.File, error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer unix.Close(pair[1])

	_, err = syscall.ForkExec("/proc/self/exe", []string{"colloid-exec", ArgumentReaper}, &syscall.ProcAttr{
		Dir: directory, Env: environment,
		Files: []uintptr{uintptr(standard[0]), uintptr(standard[1]), uintptr(standard[2]), descriptorMonitor: uintptr(pair[1])},
		Sys:   &syscall.SysProcAttr{Setsid: true, Credential: &syscall.Credential{Uid: id.UID, Gid: id.GID, Groups: id.Groups}},
	})
	if err != nil {
		unix.Close(pair[0])
		return nil, err
	}

	_ = unix.SetNonblock(pair[0], true) // so that a read takes no thread; it cannot fail for an open descriptor
	return os.NewFile(uintptr(pair[0]), "reaper"), nil
}

// relay passes a client's signals to its reaper, and the reaper's two messages back. If either hangs up, so does the other.
// The container may have taken the reaper over, so the client gets only well-formed messages.
func (p *monitor) relay(client *net.UnixConn, reaper *os.File) {
	defer client.Close()
	defer reaper.Close()

	go func() {
		defer reaper.Close()
		for {
			signal := nextMessage(client)
			if signal == "" {
				return
			}
			offer(reaper, signal)
		}
	}()

	last := nextMessage(reaper)
	if last == "ok" {
		fmt.Fprint(client, "ok")
		last = checkedExit(nextMessage(reaper))
	} else {
		last = checkedRefusal(last)
	}

	p.execs.Add(-1)
	fmt.Fprint(client, last)
}

// offer sends a message to a reaper, unless that has stopped reading. Waiting for it would hide that the client has hung up.
func offer(reaper *os.File, message string) {
	if raw, err := reaper.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { _ = unix.Send(int(fd), []byte(message), unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL) })
	}
}

// checkedExit returns the message for the client of a process that has ended.
func checkedExit(message string) string {
	code, err := parseExit(message)
	if err != nil {
		code = 128 + int(unix.SIGKILL) // as when the container has exited
	}
	return "exit " + strconv.Itoa(code)
}

// checkedRefusal returns the message for the client of a process that has not started. Its text reaches logs and terminals.
func checkedRefusal(message string) string {
	if !strings.HasPrefix(message, "error ") {
		return "error cannot start a process in the container, which may have reached its limit of processes or memory"
	}

	return strings.Map(func(c rune) rune {
		if unicode.IsPrint(c) {
			return c
		}
		return '?'
	}, message)
}

// nextMessage returns the next message of a connection, or "" at its end.
func nextMessage(conn io.Reader) string {
	message := make([]byte, 1024)
	n, _ := conn.Read(message)
	return string(message[:n])
}
