// Package ssh runs commands on other hosts through the system's ssh program, so that the operator's keys, agent,
// known hosts and jump hosts apply.
//
// The other host is not trusted. It gets no agent, X11 or port forwarding, and its error output is captured instead
// of reaching the terminal.
package ssh

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"colloid.net/internal/lazy"
)

// Destination is a host to log in to.
type Destination struct {
	User string // empty: ssh's default
	Host string // a name, an alias from ssh's configuration, or an IP address without brackets
	Port uint16 // 0: ssh's default

	isLocal bool // see Locally
}

// IsLocalhost reports whether the operator means this machine itself. With a port, localhost is a tunnel or a virtual machine.
func (d Destination) IsLocalhost() bool {
	isOtherUser := d.User != "" && d.User != "root"
	return d.Host == "localhost" && d.Port == 0 && !isOtherUser
}

// Locally returns a destination that runs its commands on this machine, as this user and without ssh. It does not equal d.
func (d Destination) Locally() Destination {
	d.isLocal = true
	return d
}

// localPath is the PATH of a login. That of a cron job lacks the administrator's programs.
const localPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// command returns the program that runs some words on the destination.
func (d Destination) command(moreOptions, words []string) (*exec.Cmd, error) {
	if d.isLocal {
		// As over SSH, the command gets neither the operator's variables nor the working directory.
		command := uninterruptible(words[0], words[1:])
		putInBackground(command)
		command.Dir = "/"
		command.Env = []string{"PATH=" + localPath, "HOME=" + os.Getenv("HOME")}
		return command, nil
	}

	program, err := exec.LookPath("ssh")
	if err != nil {
		return nil, fmt.Errorf("%w: install OpenSSH's client", err)
	}
	return uninterruptible(program, slices.Concat(moreOptions, d.arguments(Quote(words...)))), nil
}

// namePattern matches user and host names. It excludes a leading "-", which ssh would take for an option, and
// everything that a shell would expand in a ProxyCommand (CVE-2023-51385).
var namePattern = lazy.Regexp(`^[A-Za-z0-9_][A-Za-z0-9_.-]{0,252}$`)

// ParseDestination parses [ssh://][USER@]HOST[:PORT]. An IPv6 address needs brackets if a port follows.
func ParseDestination(text string) (Destination, error) {
	invalid := fmt.Errorf("invalid SSH destination %.80q: expected [USER@]HOST[:PORT]", text)
	var d Destination
	rest := strings.TrimPrefix(text, "ssh://")
	if user, host, found := strings.Cut(rest, "@"); found {
		if !namePattern().MatchString(user) {
			return Destination{}, invalid
		}
		d.User = user
		rest = host
	}

	if host, port, err := net.SplitHostPort(rest); err == nil {
		number, err := strconv.ParseUint(port, 10, 16)
		if err != nil || number == 0 {
			return Destination{}, invalid
		}
		d.Host = host
		d.Port = uint16(number)
	} else {
		d.Host = strings.TrimSuffix(strings.TrimPrefix(rest, "["), "]")
	}

	address, err := netip.ParseAddr(d.Host)
	isAddress := err == nil && address.Zone() == ""
	if !isAddress && !namePattern().MatchString(d.Host) {
		return Destination{}, invalid
	}

	return d, nil
}

// String formats the destination as ParseDestination expects it.
func (d Destination) String() string {
	text := d.Host
	if d.Port != 0 {
		text = net.JoinHostPort(d.Host, strconv.Itoa(int(d.Port)))
	}
	if d.User != "" {
		text = d.User + "@" + text
	}
	return text
}

// MarshalText implements encoding.TextMarshaler.
func (d Destination) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (d *Destination) UnmarshalText(text []byte) (err error) {
	*d, err = ParseDestination(string(text))
	return err
}

// options take precedence over the operator's configuration.
var options = []string{
	"-T", "-a", "-x", // no terminal, agent or X11
	"-o", "ClearAllForwardings=yes",
	"-o", "RemoteCommand=none",
	"-o", "ConnectTimeout=10",
	"-o", "ServerAliveInterval=5", // a host that lost power sends no reset
	"-o", "ServerAliveCountMax=4",
}

func (d Destination) arguments(command string) []string {
	arguments := slices.Clone(options)
	if d.User != "" {
		arguments = append(arguments, "-l", d.User)
	}
	if d.Port != 0 {
		arguments = append(arguments, "-p", strconv.Itoa(int(d.Port)))
	}
	return append(arguments, "--", d.Host, command)
}

// HostName returns the name or address that ssh connects to, which differs from Host if that is an alias.
func (d Destination) HostName(ctx context.Context) string {
	configuration, _ := exec.CommandContext(ctx, "ssh", append([]string{"-G"}, d.arguments("true")...)...).Output()
	for line := range strings.Lines(string(configuration)) {
		if name, found := strings.CutPrefix(line, "hostname "); found {
			return strings.TrimSpace(name)
		}
	}
	return d.Host
}

// Address returns an IP address that ssh connects to, preferably of IPv4. It is invalid if the name does not resolve.
func (d Destination) Address(ctx context.Context) netip.Addr {
	addresses, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", d.HostName(ctx))
	if len(addresses) == 0 {
		return netip.Addr{}
	}
	return slices.MinFunc(addresses, netip.Addr.Compare).Unmap()
}

// plainWord matches the words that need no quotes in a shell.
var plainWord = regexp.MustCompile(`^[A-Za-z0-9_./:@+-]+$`)

// Quote returns a command line that a POSIX shell splits into exactly these words.
func Quote(words ...string) string {
	quoted := make([]string, len(words))
	for i, word := range words {
		if plainWord.MatchString(word) {
			quoted[i] = word
		} else {
			quoted[i] = "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
		}
	}

	return strings.Join(quoted, " ")
}

// Process is a running ssh. It reads from the remote command's standard output and writes to its standard input.
type Process struct {
	input    io.WriteCloser
	output   *os.File
	command  *exec.Cmd
	messages tail
	opening  atomic.Pointer[string] // the start of the output
	exited   chan struct{}          // closed after command.Wait
	isLocal  bool
}

// Start runs a command on the destination. Ctrl-C does not reach ssh, so the caller must call Close.
func (d Destination) Start(words ...string) (*Process, error) { return d.start(nil, words) }

// StartFresh is like Start, but never reuses a login of the operator's, which would lack the groups that the user has
// joined since.
func (d Destination) StartFresh(words ...string) (*Process, error) {
	return d.start([]string{"-o", "ControlPath=none"}, words)
}

func (d Destination) start(moreOptions, words []string) (*Process, error) {
	command, err := d.command(moreOptions, words)
	if err != nil {
		return nil, err
	}

	p := &Process{command: command, exited: make(chan struct{}), isLocal: d.isLocal}

	// StdoutPipe would discard unread output when ssh exits.
	output, childOutput, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer childOutput.Close()

	p.output = output
	p.command.Stdout = childOutput
	p.command.Stderr = &p.messages
	p.command.WaitDelay = exitTimeout // a master process for connection sharing may keep the pipes open
	p.input, err = p.command.StdinPipe()
	if err == nil {
		err = p.command.Start()
	}
	if err != nil {
		output.Close()
		return nil, fmt.Errorf("start ssh: %w", err)
	}

	go func() {
		_ = p.command.Wait() // see Err
		close(p.exited)
	}()

	return p, nil
}

// Read implements io.Reader.
func (p *Process) Read(b []byte) (int, error) {
	n, err := p.output.Read(b)
	if n > 0 && p.opening.Load() == nil {
		p.opening.Store(new(string(b[:min(n, openingSize)])))
	}
	return n, err
}

const openingSize = 300

// Write implements io.Writer.
func (p *Process) Write(b []byte) (int, error) { return p.input.Write(b) }

// exitTimeout is how long ssh has to exit after the end of its input, and again after a request to terminate.
const exitTimeout = time.Second

// Close ends the command's input and waits briefly for ssh to exit, before it terminates ssh.
func (p *Process) Close() error {
	p.input.Close()
	defer p.output.Close()

	// Unlike SIGKILL, SIGTERM lets ssh restore the terminal at a password prompt. Windows does not support it.
	for _, signal := range []os.Signal{syscall.SIGTERM, os.Kill} {
		select {
		case <-p.exited:
			return nil
		case <-time.After(exitTimeout):
			_ = p.command.Process.Signal(signal)
		}
	}

	<-p.exited
	return nil
}

// Abandon is like Close for a caller that has all its answers. It saves the round trip for the remote command's exit status.
func (p *Process) Abandon() {
	p.input.Close()
	if !p.isLocal {
		_ = p.command.Process.Signal(syscall.SIGTERM) // Close deals with a failure
	}
	p.Close()
}

// Exit statuses with a conventional meaning.
const (
	StatusNotFound  = 127 // the remote shell did not find the command
	StatusSSHFailed = 255 // ssh could not log in, or lost the connection
)

// ExitError is the failure of ssh or of the remote command.
type ExitError struct {
	Status int
	// Messages holds the end of the error output. It comes from the other host and may contain control characters.
	Messages string

	opening *string // see WithRefusal
}

// WithRefusal adds the host's output to the error of a command that never started. A cloud image that forbids root, and nologin(8),
// explain themselves on standard output. The output of a command that has started may be secret.
func WithRefusal(err error) error {
	failure, ok := errors.AsType[*ExitError](err)
	if !ok || failure.opening == nil {
		return err
	}

	messages := failure.Messages + "\nthe host answered: " + strings.TrimSpace(*failure.opening)
	return &ExitError{Status: failure.Status, Messages: strings.TrimSpace(messages)}
}

const rateLimitHint = "if sshd is running, a firewall may limit the rate of logins, as `ufw limit ssh` does: " +
	"wait 30 s, and exempt your address or use ControlMaster"

func (e *ExitError) Error() string {
	if e.Messages == "" {
		return fmt.Sprintf("ssh exited with status %d", e.Status)
	}

	// ssh has one exit status for all of its own failures.
	text := strings.ReplaceAll(e.Messages, "\n", "; ")
	if e.Status == StatusSSHFailed && strings.Contains(text, "Connection refused") {
		return text + " (" + rateLimitHint + ")"
	}
	return text
}

// Err waits for ssh to exit. It returns an *ExitError unless the exit status is 0.
func (p *Process) Err() error {
	<-p.exited
	if p.command.ProcessState.Success() {
		return nil
	}
	messages := strings.TrimSpace(strings.ReplaceAll(string(p.messages.text), "\r", ""))
	return &ExitError{Status: p.command.ProcessState.ExitCode(), Messages: messages, opening: p.opening.Load()}
}

// outputMax is the number of bytes that Run accepts from a command.
const outputMax = 16 << 20

// Login runs several commands through one connection, because hosts limit the rate of logins and keys may ask for a
// touch each time. Where ssh cannot share a connection, as on Windows, each command logs in.
type Login struct {
	destination Destination
	directory   string // of the control socket, or empty
}

// controlPathMax leaves room for the suffix that ssh adds, within the limit that macOS sets for a socket's path.
const controlPathMax = 80

// Share returns a Login that connects at its first command. The caller must call Close.
func (d Destination) Share() *Login {
	l := &Login{destination: d}
	isUsable := len(os.TempDir()) < controlPathMax-len("/colloid-0123456789/ssh") && plainWord.MatchString(os.TempDir())
	if runtime.GOOS != "windows" && isUsable && !d.isLocal {
		l.directory, _ = os.MkdirTemp("", "colloid-") // sharing is optional
	}
	return l
}

func (l *Login) options() []string {
	if l.directory == "" {
		return nil
	}
	// The connection also ends by itself if Close is never called.
	return []string{"-o", "ControlMaster=auto", "-o", "ControlPersist=5m", "-o", "ControlPath=" + l.directory + "/ssh"}
}

// Close ends the connection.
func (l *Login) Close() {
	if l.directory == "" {
		return
	}
	// This fails if there is no connection.
	_ = exec.Command("ssh", slices.Concat(l.options(), []string{"-O", "exit", "--", l.destination.Host})...).Run()
	_ = os.RemoveAll(l.directory)
}

// Run runs a command on the destination and returns its standard output, also if it fails. input may be nil.
func (l *Login) Run(ctx context.Context, input io.Reader, words ...string) ([]byte, error) {
	p, err := l.destination.start(l.options(), words)
	if err != nil {
		return nil, err
	}
	defer p.Close()
	defer context.AfterFunc(ctx, func() {
		_ = p.command.Process.Signal(syscall.SIGTERM) // at once, because an interrupted caller is about to exit
		p.Close()
	})()

	go func() {
		if input != nil {
			_, _ = io.Copy(p, input) // the command reports input that ends early
		}
		p.input.Close()
	}()

	output, err := io.ReadAll(io.LimitReader(p, outputMax+1))
	if len(output) > outputMax {
		return nil, fmt.Errorf("the command printed more than %d MiB", outputMax>>20)
	}
	if err == nil {
		err = p.Err()
	}

	return output, cmp.Or(ctx.Err(), err)
}

// tail keeps the last bytes that are written to it.
type tail struct{ text []byte }

const tailSize = 2000

func (t *tail) Write(p []byte) (int, error) {
	t.text = append(t.text, p...)
	t.text = t.text[max(0, len(t.text)-tailSize):]
	return len(p), nil
}
