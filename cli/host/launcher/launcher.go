package launcher

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/cli/client/paths"
	"colloid.net/internal/service"
	"colloid.net/ipc/launch"
)

// StopGrace is how long a child has between SIGTERM and SIGKILL.
const StopGrace = 5 * time.Second

// Options configures Run. Directory, RunDirectory and Meshd are required.
type Options struct {
	Directory       string // state root
	RunDirectory    string // contains the API socket
	ConfigDirectory string // contains the policy files
	Identity        *Identity
	Meshd           Program
	Helpers         []Program
	Output          *os.File // standard output and error of the children; nil: os.Stderr
	Log             *slog.Logger

	// Shortened by tests; zero means the constants of this package.
	StopGrace, BackoffMin, BackoffMax, BackoffReset, DirectoryCheck time.Duration
}

// ErrMisconfigured means that meshd rejected its configuration and logged the reason.
var ErrMisconfigured = errors.New("meshd cannot run with this configuration (see its message above)")

// DirectoryError means that the directories are unusable until an operator fixes them.
type DirectoryError struct{ cause error }

func (e *DirectoryError) Error() string { return e.cause.Error() }
func (e *DirectoryError) Unwrap() error { return e.cause }

// errBusy means that another launcher holds the lock. A retry may succeed.
var errBusy = errors.New("in use")

// launcher holds the state of Run. Only Run's goroutine accesses it.
type launcher struct {
	options     Options
	meshd       *child
	helpers     []*child
	exits       chan exit
	lock        *os.File
	lastProblem string // last logged directory problem
	// unfinished is the path that the last attempt failed to recreate.
	unfinished string
}

// Run starts and supervises the cell's processes. It returns nil after ctx is cancelled or the cell leaves its cluster,
// and an error if the cell cannot run.
func Run(ctx context.Context, options Options) error {
	if err := options.complete(); err != nil {
		return err
	}

	var names []string
	l := &launcher{options: options, exits: make(chan exit, 1+len(options.Helpers))}
	if err := l.takeDirectory(); errors.Is(err, errBusy) {
		return err
	} else if err != nil {
		return &DirectoryError{err}
	}
	defer func() { l.lock.Close() }()

	for _, h := range options.Helpers {
		if h.Trigger == "" {
			names = append(names, h.Name)
		}
	}

	options.Meshd.Environment = append(slices.Clone(options.Meshd.Environment),
		launch.HelpersVariable+"="+strings.Join(names, ","))
	l.meshd = l.newChild(options.Meshd)
	for _, h := range options.Helpers {
		l.helpers = append(l.helpers, l.newChild(h))
	}

	l.startOnDemand()
	err := l.supervise(ctx)
	l.stop()
	return err
}

// takeDirectory creates and locks the state root and creates its subdirectories.
func (l *launcher) takeDirectory() error {
	o := &l.options
	if err := prepareRoot(o.Directory); err != nil {
		return err
	}

	if o.Identity != nil {
		if err := checkReachable(o.Directory, *o.Identity); err != nil {
			return err
		}
	}

	lock, err := lockDirectory(o.Directory)
	if err != nil {
		return err
	}
	if l.lock != nil {
		l.lock.Close()
	}

	l.lock = lock
	if err := o.linkPolicies(); err != nil {
		o.Log.Warn("cannot record the paths of the policy files, so you must edit them by hand", "error", err)
	}
	return o.prepareDirectories()
}

// linkPolicies tells later commands which policy files this cell reads. They must not ask meshd, which could name any file.
func (o *Options) linkPolicies() error {
	directory := filepath.Join(o.Directory, paths.PolicyLinks)
	if err := os.RemoveAll(directory); err != nil {
		return err
	}
	if err := os.Mkdir(directory, 0o755); err != nil {
		return err
	}

	for _, h := range o.Helpers {
		at := slices.Index(h.Arguments, "--policy")
		if at < 0 {
			continue
		}
		if err := os.Symlink(h.Arguments[at+1], filepath.Join(directory, h.Name)); err != nil {
			return err
		}
	}
	return nil
}

// directoryCheck is how often the launcher checks for deleted directories. The daemons can rewrite their files but lack
// permission to recreate their directories.
const directoryCheck = 3 * time.Second

// keepDirectories recreates deleted directories, retrying after a failure.
func (l *launcher) keepDirectories() {
	missing := cmp.Or(l.missingPath(), l.unfinished)
	if missing == "" {
		l.lastProblem = ""
		return
	}

	var err error
	if l.lostLock() {
		err = l.takeDirectory()
	} else {
		err = l.options.prepareDirectories()
	}

	text := missing + " was deleted while the cell was running and has been recreated"
	l.unfinished = ""
	if err != nil {
		text = fmt.Sprintf("%s was deleted while the cell was running and cannot be recreated: %v", missing, err)
		l.unfinished = missing
	}
	if text != l.lastProblem {
		l.options.Log.Warn(text)
	}

	l.lastProblem = text
}

// missingPath returns the first missing directory or lock file, or "".
func (l *launcher) missingPath() string {
	o := &l.options
	if l.lostLock() {
		return filepath.Join(o.Directory, lockName)
	}

	places := []string{o.RunDirectory, ProgramDirectory(o.Directory, o.Meshd.Name)}
	for _, h := range o.Helpers {
		places = append(places, ProgramDirectory(o.Directory, h.Name))
	}

	for _, place := range places {
		if _, err := os.Lstat(place); errors.Is(err, os.ErrNotExist) {
			return place
		}
	}

	return ""
}

// lostLock reports whether the lock file was removed or replaced, which makes the held lock ineffective.
func (l *launcher) lostLock() bool {
	held, err := l.lock.Stat()
	if err != nil {
		return true
	}

	there, err := os.Lstat(filepath.Join(l.options.Directory, lockName))
	if err != nil {
		return errors.Is(err, os.ErrNotExist)
	}

	return !os.SameFile(held, there)
}

func (o *Options) complete() error {
	if o.Directory == "" || o.RunDirectory == "" || o.Meshd.Path == "" {
		return fmt.Errorf("launcher needs a state directory (%q), a run directory (%q) and meshd (%q)",
			o.Directory, o.RunDirectory, o.Meshd.Path)
	}
	if o.Output == nil {
		o.Output = os.Stderr
	}
	if o.Log == nil {
		o.Log = service.NewLogger("launcher", o.Output)
	}

	for _, d := range []struct {
		value    *time.Duration
		standard time.Duration
	}{
		{&o.StopGrace, StopGrace}, {&o.BackoffMin, BackoffMin}, {&o.BackoffMax, BackoffMax},
		{&o.BackoffReset, BackoffReset}, {&o.DirectoryCheck, directoryCheck},
	} {
		if *d.value == 0 {
			*d.value = d.standard
		}
	}

	return nil
}

// ProgramDirectory returns the directory below the state root that belongs to one process.
func ProgramDirectory(root, name string) string { return filepath.Join(root, name) }

func (o *Options) prepareDirectories() error {
	if err := prepareOwned(ProgramDirectory(o.Directory, o.Meshd.Name), 0o700, o.Identity); err != nil {
		return err
	}

	for _, h := range o.Helpers {
		// 0711: workloads that run as other users must reach their own directories below.
		if err := prepareHelper(ProgramDirectory(o.Directory, h.Name), h.Confinement.Identity); err != nil {
			return err
		}
	}

	if err := prepareOwned(o.RunDirectory, 0o750, o.Identity); err != nil {
		return err
	}
	if o.Identity == nil || o.Identity.SocketGroup == 0 {
		return nil
	}

	return os.Chown(o.RunDirectory, -1, int(o.Identity.SocketGroup))
}

func (l *launcher) newChild(p Program) *child {
	o := l.options
	c := &child{program: p, pause: backoff{min: o.BackoffMin, max: o.BackoffMax, reset: o.BackoffReset}}
	if p.Trigger != "" {
		c.state = dormant
	}
	return c
}

// supervise restarts children until the launcher must exit.
func (l *launcher) supervise(ctx context.Context) error {
	timer := time.NewTimer(0)
	defer timer.Stop()

	check := time.NewTicker(l.options.DirectoryCheck)
	defer check.Stop()

	for {
		now := time.Now()
		if err := l.startDue(now); err != nil {
			return err
		}

		l.connect()
		l.tell(now)
		timer.Reset(l.untilNextStart(now))
		select {
		case <-ctx.Done():
			return nil
		case <-timer.C:
		case <-check.C:
			l.keepDirectories()
			l.startOnDemand()
		case e := <-l.exits:
			if done, err := l.handleExit(e); done {
				return err
			}
		}
	}
}

func (l *launcher) children() []*child { return append([]*child{l.meshd}, l.helpers...) }

// startDue starts the children whose backoff has expired. Only a failure of meshd's first start is fatal.
func (l *launcher) startDue(now time.Time) error {
	for _, c := range l.children() {
		if c.state != waiting || c.startAt.After(now) {
			continue
		}

		err := c.start(now, l.options.Output, l.exits)
		if err == nil {
			continue
		}
		if c == l.meshd && c.run == 0 {
			return err
		}

		pause := c.pause.after(0)
		c.startAt = now.Add(pause)
		l.options.Log.Error("cannot start process", "error", err, "retry_in", pause)
	}

	return nil
}

// idle is how long the loop may sleep when no start is due; exits and ctx end it early.
const idle = time.Hour

func (l *launcher) untilNextStart(now time.Time) time.Duration {
	sleep := idle
	for _, c := range l.children() {
		if c.state == waiting {
			sleep = min(sleep, max(0, c.startAt.Sub(now)))
		}
	}
	return sleep
}

// connect connects meshd to each running helper after either of them has restarted.
func (l *launcher) connect() {
	for _, h := range l.helpers {
		bothRun := l.meshd.state == running && h.state == running
		connected := h.peerRun == l.meshd.run && h.ownRun == h.run
		if !bothRun || connected || h.program.Trigger != "" {
			continue
		}
		if err := l.supplyBoth(h); err != nil {
			// The child has just died or is hung. It is reconnected after its next start.
			l.options.Log.Warn("cannot connect meshd to helper", "helper", h.program.Name, "error", err)
		}

		h.peerRun, h.ownRun = l.meshd.run, h.run
	}
}

func (l *launcher) supplyBoth(helper *child) error {
	a, b, err := launch.Connection()
	if err != nil {
		return err
	}
	defer a.Close()
	defer b.Close()

	if err := launch.Send(helper.supply, l.meshd.program.Name, a); err != nil {
		return err
	}

	return launch.Send(l.meshd.supply, helper.program.Name, b)
}

// tell reports unexpected exits to meshd, including its own, so that they appear in status.
func (l *launcher) tell(now time.Time) {
	if l.meshd.state != running {
		return
	}

	for _, c := range l.children() {
		if c.told == l.meshd.run {
			continue
		}
		c.told = l.meshd.run
		if n, any := c.notice(now); any {
			_ = launch.SendNotice(l.meshd.supply, n) // best effort: a hung meshd cannot show it anyway
		}
	}
}

// handleExit schedules a restart, or reports that the launcher should exit.
func (l *launcher) handleExit(e exit) (done bool, err error) {
	c := e.child
	if e.run != c.run || c.state != running {
		panic(fmt.Sprintf("launcher: unexpected exit of run %d of %s (state %d, current run %d)",
			e.run, c.program.Name, c.state, c.run))
	}

	words := c.ended()
	status := exitStatus(e.err)
	now := time.Now()
	switch {
	case c == l.meshd && status == launch.ExitLeft:
		c.state = down
		l.options.Log.Info("this cell has left its cluster")
		for _, h := range l.helpers {
			h.stopSignal = h.program.LeaveSignal
		}
		return true, nil
	case c == l.meshd && status == launch.ExitMisconfigured:
		c.state = down
		return true, ErrMisconfigured
	case c.program.Trigger != "" && e.err == nil:
		c.state = dormant
		return false, nil
	case status == launch.ExitMisconfigured:
		c.state, c.reason, c.told = down, words, 0
		l.options.Log.Error("helper is misconfigured; continuing without it", "helper", c.program.Name)
		return false, nil
	}

	reason := describeExit(e.err)
	if words != "" {
		reason += ": " + words
	}

	c.count(now, reason)
	pause := c.pause.after(now.Sub(c.startedAt))
	c.state, c.startAt = waiting, now.Add(pause)
	l.options.Log.Warn("process exited", "process", c.program.Name, "status", describeExit(e.err), "restart_in", pause)
	return false, nil
}

func describeExit(err error) string {
	if err == nil {
		return "exit status 0"
	}
	return err.Error()
}

// stop stops meshd first, so that it never sees its helpers fail, and then the helpers. Workloads keep running.
// On-demand children precede meshd, which they need in order to hand over their traffic.
func (l *launcher) stop() {
	l.stopChildren(slices.DeleteFunc(l.children(), func(c *child) bool { return c.program.Trigger == "" }))
	l.stopChildren([]*child{l.meshd})
	l.stopChildren(l.helpers)
}

func (l *launcher) stopChildren(children []*child) {
	left := 0
	for _, c := range children {
		if c.state == running {
			left++
			c.signal(cmp.Or(c.stopSignal, syscall.SIGTERM))
		}
	}

	deadline := time.NewTimer(l.options.StopGrace)
	defer deadline.Stop()

	for left > 0 {
		select {
		case e := <-l.exits:
			e.child.ended()
			e.child.state = down
			for _, c := range children {
				if c == e.child {
					left--
				}
			}
		case <-deadline.C:
			for _, c := range children {
				if c.state == running {
					l.options.Log.Warn("process did not stop in time; killing it", "process", c.program.Name)
					c.signal(unix.SIGKILL)
				}
			}
		}
	}
}
