// Package helper is the framework for the daemons that run beside meshd under a host policy.
//
// A helper that meshd commands defines two protobuf messages, Command and Event. Field 1 of each is a uint64 that this
// package and meshd/daemon/helpers/helperlink fill in: "sequence" and "acknowledged". A message with no other field is a
// heartbeat or its answer, and neither side's handler sees it. Messages should describe state and not changes, so that
// either side can restart and send everything again.
//
// A helper's main function is:
//
//	helper.Main("exampled", helper.Commanded, nil, policy.Parse, func(ctx context.Context, p *helper.Process) error {
//		d := exampled.New(p.Directory, policyfile.Open(p.Policy, policy.Parse))
//		return helper.Serve(ctx, p, d)
//	})
package helper

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"os/user"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/audit"
	"colloid.net/internal/background"
	"colloid.net/internal/debugsock"
	"colloid.net/internal/idle"
	"colloid.net/internal/machineid"
	"colloid.net/internal/policyfile"
	"colloid.net/internal/service"
	"colloid.net/ipc/launch"
)

// ErrMisconfigured marks an error that a restart cannot fix. The helper stays down until an operator acts.
var ErrMisconfigured = errors.New("invalid configuration")

// ReleaseSignal asks a helper to call Process.Release and exit. systemd sends it to stop a unit, as at host shutdown
// and package removal. SIGTERM and service.RestartSignal leave everything in place.
const ReleaseSignal = unix.SIGUSR1

// Kind says how a helper is connected to meshd.
type Kind int

const (
	// Commanded is a helper that takes meshd's commands with Serve.
	Commanded Kind = iota
	// Client is a helper that uses the local API at Process.Socket. It exits when its policy has no work for it.
	Client
	// Standalone is like Client, but has no connection to meshd.
	Standalone
)

// Process is the environment of a running helper. The zero value works with Attach, for tests.
type Process struct {
	Directory string             // state directory; it exists and is locked
	Policy    policyfile.Options // for policyfile.Open
	Audit     *audit.Log
	Socket    string // path of the local API's socket, for a Client
	// Loop, if set, runs a function on the helper's own event loop and waits for it. It returns false once the loop
	// has stopped. By default a mutex serializes the calls.
	Loop func(func()) bool
	// Release, if set, undoes the helper's effects on the host: it stops workloads, hands over addresses and removes
	// links and rules, but keeps data. Serve calls it on ReleaseSignal, outside Do and with meshd still connected, and
	// then returns. The helper must ignore commands that would undo it.
	Release func()
	// IsIdle, if set, reports whether the helper has nothing to do. Under systemd, Serve then returns once meshd has
	// hung up. meshd's next connection starts the helper again.
	IsIdle func() bool

	// Writer makes all changes to Directory that the event loop asks for, including the entries of Audit.
	Writer background.Writer
	// Cleanups removes the files and resources that the helper no longer needs.
	Cleanups background.Cleanups

	launcherFD, listenFD int
	meshdUID             uint32
	lock                 *os.File
	mutex                sync.Mutex
	release, restart     chan os.Signal
	session              *Session
	heard                atomic.Int64 // when meshd last sent a command or a heartbeat, as the time since started
}

var started = time.Now()

// MeshdSilence returns the time since meshd's last message, or since the start of this process. A working meshd sends a
// heartbeat every five seconds. The method is safe for concurrent use.
func (p *Process) MeshdSilence() time.Duration {
	return time.Since(started) - time.Duration(p.heard.Load())
}

// Do runs f serialized with all Handler calls, and waits for it. It is for the helper's other goroutines: calling
// it from a Handler method deadlocks.
func (p *Process) Do(f func()) {
	if p.Loop != nil {
		p.Loop(f)
		return
	}
	p.mutex.Lock()
	defer p.mutex.Unlock()
	f()
}

// Admit returns an error if so much background work is waiting that the helper must start nothing new.
func (p *Process) Admit() error { return cmp.Or(p.Writer.Admit(), p.Cleanups.Admit()) }

// Pace slows down a sender of requests to the rate that the audit log can take. Call it between two requests, off the event loop.
func (p *Process) Pace() {
	time.Sleep(p.Audit.Delay())
	p.Writer.AwaitSpace()
}

// Main is the main function of the helper called name. It sets up the default slog logger, parses the common flags
// and those added by flags (which may be nil), opens the state directory and the debugging socket, and calls run. It
// returns if run succeeds, and exits otherwise. SIGTERM cancels the context. parse implements --check-policy.
func Main[P any](name string, kind Kind, flags func(*flag.FlagSet), parse policyfile.Parser[P],
	run func(context.Context, *Process) error) {
	report := launch.CaptureCrashOutput()
	slog.SetDefault(service.NewLogger(name, os.Stderr))

	p := &Process{release: make(chan os.Signal, 1), restart: make(chan os.Signal, 1)}
	signal.Notify(p.restart, service.RestartSignal)
	signal.Notify(p.release, ReleaseSignal)

	onlyCheck, err := p.applyFlags(name, kind, flags)
	if onlyCheck {
		os.Exit(checkPolicy(p.Policy.Path, parse))
	}
	if err == nil {
		err = p.run(kind, run)
	}
	if err == nil || errors.Is(err, flag.ErrHelp) {
		return
	}

	slog.Error("exiting", "error", err)
	report(err)

	// meshd raises an alarm about a commanded helper that stays down. The others keep trying.
	needsOperator := kind == Commanded && isObstructed(err)
	if needsOperator || errors.Is(err, ErrMisconfigured) {
		os.Exit(launch.ExitMisconfigured)
	}
	os.Exit(1)
}

// isObstructed reports whether err is about an obstructed state directory.
func isObstructed(err error) bool {
	for _, cause := range [...]error{
		unix.ENOTDIR, unix.EISDIR, unix.ELOOP, unix.EEXIST, unix.ENXIO, unix.EACCES, unix.EROFS,
	} {
		if errors.Is(err, cause) {
			return true
		}
	}
	return false
}

// applyFlags fills in p from the command line, and reports whether it has --check-policy.
func (p *Process) applyFlags(name string, kind Kind, extra func(*flag.FlagSet)) (onlyCheck bool, err error) {
	flags := flag.NewFlagSet(name, flag.ContinueOnError)
	flags.IntVar(&p.launcherFD, "launcher-fd", -1, "`descriptor` of the connection to the launcher")
	flags.StringVar(&p.Directory, "directory", "/var/lib/colloid/"+name, "state `directory`")
	flags.StringVar(&p.Policy.Path, "policy", "/etc/colloid/"+name+".policy", "policy `file`")
	flags.BoolVar(&onlyCheck, "check-policy", false, "validate the policy file and exit")

	switch kind {
	case Commanded:
		flags.IntVar(&p.listenFD, "listen-fd", -1, "`descriptor` of a listening Unix socket, as passed by systemd")
		flags.Func("meshd-user", "`user` who may connect, besides root and the helper's own", p.setMeshdUser)
	case Client:
		flags.StringVar(&p.Socket, "socket", "/run/colloid/colloid.sock", "`path` of meshd's API socket")
	}
	if extra != nil {
		extra(flags)
	}

	if err := flags.Parse(os.Args[1:]); err != nil {
		return false, fmt.Errorf("%w: %w", ErrMisconfigured, err)
	}
	if flags.NArg() > 0 {
		return false, fmt.Errorf("%w: unexpected argument %q", ErrMisconfigured, flags.Arg(0))
	}

	return onlyCheck, nil
}

// checkPolicy prints the problems of a policy file, and returns the exit status.
func checkPolicy[P any](path string, parse policyfile.Parser[P]) int {
	text, err := policyfile.Read(path, nil)
	if err == nil {
		_, err = parse(path, text)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return launch.ExitMisconfigured
	}
	return 0
}

func (p *Process) run(kind Kind, run func(context.Context, *Process) error) error {
	if kind == Commanded && (p.launcherFD < 0) == (p.listenFD < 0) {
		return fmt.Errorf("%w: need exactly one of --launcher-fd and --listen-fd", ErrMisconfigured)
	}

	if kind != Client { // visitors wait for edged, and commands for controld
		idle.RelaxTimers()
	}

	if err := p.Open(); err != nil {
		return err
	}
	defer p.Close()

	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGTERM, unix.SIGINT)
	defer stop()
	signal.Notify(make(chan os.Signal, 1), unix.SIGHUP, unix.SIGPIPE) // children would inherit signal.Ignore

	stopDebugging := debugsock.Start(p.Directory)
	defer stopDebugging()

	if kind == Commanded {
		unix.CloseOnExec(max(p.launcherFD, p.listenFD))
	} else if p.launcherFD >= 0 {
		// Programs that the helper runs must not inherit the descriptor, but one that replaces it afterwards needs it.
		unix.CloseOnExec(p.launcherFD)
		defer func() { _, _ = unix.FcntlInt(uintptr(p.launcherFD), unix.F_SETFD, 0) }()

		go func() { // the launcher closes its end when it exits
			_, _ = io.Copy(io.Discard, os.NewFile(uintptr(p.launcherFD), "launcher"))
			stop()
		}()
	}

	return run(ctx, p)
}

// ReleaseRequests delivers ReleaseSignal to a helper that does not call Serve.
func (p *Process) ReleaseRequests() <-chan os.Signal { return p.release }

// RestartRequests delivers service.RestartSignal to a helper that does not call Serve.
func (p *Process) RestartRequests() <-chan os.Signal { return p.restart }

// MeshdUID returns the user given by --meshd-user, or root.
func (p *Process) MeshdUID() uint32 { return p.meshdUID }

func (p *Process) setMeshdUser(text string) error {
	if account, err := user.Lookup(text); err == nil {
		text = account.Uid
	}

	uid, err := strconv.ParseUint(text, 10, 32)
	if err != nil {
		return errors.New("no such user")
	}

	p.meshdUID = uint32(uid)
	return nil
}

// lockTimeout is how long a helper waits for its predecessor to exit.
const lockTimeout = 5 * time.Second

// Open creates and locks Directory, opens the audit log and completes Policy. It fails if a newer release has converted
// Directory to another format. Main calls it.
func (p *Process) Open() (err error) {
	p.Directory, err = filepath.Abs(p.Directory)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(p.Directory, 0o711); err != nil {
		return fmt.Errorf("create state directory: %w", err)
	}
	if err := checkFormat(p.Directory); err != nil {
		return err
	}
	p.lock, err = lock(p.Directory)
	if err != nil {
		return err
	}

	// A newer predecessor may have converted the directory while this process waited for the lock.
	if err := checkFormat(p.Directory); err != nil {
		p.lock.Close()
		return err
	}

	// A journal is signed with one key, so a new key begins a new journal.
	if err := machineid.SetAsideIfCopied(p.Directory, audit.FileName, audit.FileName+".*"); err != nil {
		p.lock.Close()
		return err
	}
	p.Audit, err = audit.Open(filepath.Join(p.Directory, audit.FileName), &p.Writer)
	if err != nil {
		p.lock.Close()
		return err
	}

	p.Policy.Directory, p.Policy.Audit = p.Directory, p.Audit
	p.Policy.Writer = &p.Writer
	return nil
}

// Close waits for the background work, closes the audit log and unlocks Directory.
func (p *Process) Close() {
	p.Cleanups.Close()
	p.Writer.Close()
	p.Audit.Close()
	p.lock.Close()
}

// Repair creates the lock and the audit log again if they were deleted, in the background. Serve calls it before each Tick.
func (p *Process) Repair() {
	p.Writer.Put(p.Directory, func() error {
		p.repair()
		return nil // the next call tries again
	})
}

func (p *Process) repair() {
	if _, err := os.Lstat(p.lock.Name()); os.IsNotExist(err) {
		if file, err := lock(p.Directory); err == nil {
			p.lock.Close()
			p.lock = file
		}
	}
	p.Audit.Repair()
}

func lock(directory string) (*os.File, error) {
	file, err := os.OpenFile(filepath.Join(directory, "lock"), os.O_RDWR|os.O_CREATE|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0o600)
	if err != nil {
		return nil, fmt.Errorf("lock state directory: %w", err)
	}

	deadline := time.Now().Add(lockTimeout)
	for unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB) != nil {
		if time.Now().After(deadline) {
			file.Close()
			return nil, fmt.Errorf("lock state directory: another process uses %s", directory)
		}
		time.Sleep(50 * time.Millisecond)
	}

	return file, nil
}
