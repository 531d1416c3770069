package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"colloid.net/cli/client/paths"
	"colloid.net/cli/client/relay"
	"colloid.net/cli/client/ssh"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
	"colloid.net/ipc/operator"
)

// Environment variables that select a remote cluster, like the flags --ssh and --context.
const (
	environmentSSH     = "COLLOID_SSH"
	environmentContext = "COLLOID_CONTEXT"
)

// remote holds the connections of one CLI run to a remote cluster.
type remote struct {
	selectOnce sync.Once
	target     *Context
	selectErr  error

	dialMutex sync.Mutex // guards the fields below, and is held while connecting
	current   *link
	failure   error // of the last attempt to reach any cell
	failedAt  time.Time
	reported  map[ssh.Destination]bool // cells whose failure has been printed

	exitMutex sync.Mutex // guards closers
	closers   []func()
}

// link is an SSH connection to a cell.
type link struct {
	destination ssh.Destination
	relay       *relay.Client
	dial        api.Dialer
	self        api.CellSelf // as reported on connecting
	revocations *trust.View  // the same, or nil
	hasPeers    bool
	mode        *trustMode
	peers       *peers // nil unless this is the cell that the run uses

	// idle is a connection that the next session takes over, because opening one costs a round trip.
	idle atomic.Pointer[api.Client]

	hasDissented atomic.Bool // see warnOfDissent
	isMonitored  atomic.Bool // see FindLiveAPI
	isSilent     atomic.Bool // the monitor has closed it
}

// Target returns the remote cluster that the flags, the environment or the current context select, in that order. It
// returns nil for the local cell.
func (a *App) Target() (*Context, error) {
	a.remote.selectOnce.Do(func() { a.remote.target, a.remote.selectErr = a.selectTarget() })
	return a.remote.target, a.remote.selectErr
}

func (a *App) selectTarget() (*Context, error) {
	if a.Local || a.Socket != "" {
		return nil, nil
	}

	cells, name := a.SSH, a.Context
	if cells == "" && name == "" {
		if a.Variable(environmentSocket) != "" || a.Variable(paths.EnvironmentDirectory) != "" {
			return nil, nil
		}
		cells, name = a.Variable(environmentSSH), a.Variable(environmentContext)
	}

	if cells != "" {
		destinations, err := Destinations(strings.Split(cells, ","))
		if err != nil {
			return nil, err
		}
		return &Context{Cells: destinations}, nil
	}

	contexts, err := a.Contexts()
	if err != nil {
		return nil, err
	}
	name = cmp.Or(name, contexts.Current, LocalContext)
	if name == LocalContext {
		return nil, nil
	}

	return contexts.Find(name)
}

// IsRemote reports whether commands go to another host.
func (a *App) IsRemote() bool {
	target, _ := a.Target()
	return target != nil
}

// loginInterval keeps a command that polls from flooding hosts with logins while no cell answers.
const loginInterval = 3 * time.Second

// dialRemote opens a session on the cell that this run already uses. If there is none, or it has failed, it tries each
// cell of the target. A session stays on its cell, so no request is ever sent twice.
func (a *App) dialRemote(target *Context) (*Session, error) {
	r := &a.remote
	r.dialMutex.Lock()
	defer r.dialMutex.Unlock()

	if r.current != nil {
		if s, err := a.sessionOn(r.current); err == nil {
			return s, nil
		}
		if r.current.isSilent.Load() {
			a.tryLast(target, r.current.destination)
		}
	}

	if time.Since(r.failedAt) < loginInterval {
		return nil, r.failure
	}

	r.current, r.failure = a.chooseCell(target)
	if r.failure != nil {
		r.failedAt = time.Now()
		return nil, r.failure
	}

	a.preferCell(target, r.current.destination)
	s, err := a.sessionOn(r.current)
	if err != nil {
		return nil, exit.Errorf(exit.Unreachable, "%s: %w", r.current.destination, err)
	}

	return s, nil
}

// chooseCell connects to the first cell that answers and is not revoked.
func (a *App) chooseCell(target *Context) (*link, error) {
	for len(target.Cells) > 0 {
		chosen, failed, err := a.firstCell(target)
		if err != nil {
			return nil, err
		}

		chosen.mode.target = target
		chosen.peers = newPeers(a, target, chosen, failed)
		if !target.Root.IsZero() {
			a.learnRevocations(target, chosen)
		}
		if slices.Contains(target.Cells, chosen.destination) {
			return chosen, nil
		}
	}

	return nil, exit.Errorf(exit.Unreachable, "context %s has no hosts\n  Add hosts with `colloid context set`.", target.Name)
}

// firstCell connects to the first cell that answers, and also returns those that did not.
func (a *App) firstCell(target *Context) (chosen *link, failed []ssh.Destination, err error) {
	var failures []string
	for _, destination := range target.Cells {
		l, err := a.connect(destination, ssh.Destination.Start, target.Cluster)
		if err == nil {
			err = a.noteID(target, destination, l.self.ID)
		}
		if err != nil {
			failures = append(failures, output.Message(fmt.Sprintf("%s: %v", destination, err)))
			failed = append(failed, destination)
			continue
		}

		if isInTouch(&l.self) {
			chosen = l
			break
		}

		// A change through a cell that is cut off or starting would reach the others late.
		chosen = cmp.Or(chosen, l)
	}

	if chosen == nil {
		return nil, nil, &exit.Error{Code: exit.Unreachable, Lines: append(output.Group(failures...), adviseOtherHosts(target)...)}
	}

	r := &a.remote
	if r.reported == nil {
		r.reported = map[ssh.Destination]bool{}
	}

	for i, destination := range failed {
		if !r.reported[destination] {
			r.reported[destination] = true
			a.Talk("warning: %s; using %s", failures[i], chosen.destination)
		}
	}

	return chosen, failed, nil
}

// adviseOtherHosts returns the remedy for a context that was copied from a lone host before the cluster grew.
func adviseOtherHosts(target *Context) []string {
	wasCopied := target.Local.Host != "" && len(target.Cells) == 1 && !target.IsLocal(target.Cells[0])
	if !wasCopied {
		return nil
	}

	return []string{"  If the cluster has gained another host, run `" + cmdline.Format("colloid context set %s USER@HOST", target.Name) +
		"` with that host, and then `colloid cluster pull`."}
}

// noteID records the ID that a host's cell reports for the first time. A revoked host could report another one later, so
// a context with a root key refuses that.
func (a *App) noteID(target *Context, destination ssh.Destination, id string) error {
	known := target.IDs[destination]
	switch {
	case slices.Contains(target.Revoked, id):
		return errors.New("the host was revoked")
	case known == id || target.Name == "":
		return nil
	case known != "" && !target.Root.IsZero():
		remedy := "If you have replaced the host, run `colloid context set` again."
		if len(target.Cells) == 1 && target.File != "" {
			remedy = "If the server was started from the host's disk image, run `" +
				cmdline.Format("colloid cells replace %s", destination.String()) + "`.\n  " +
				"If a colleague has replaced the host, run `colloid context set` again."
		}
		return errors.New("the host's identity has changed since this context was saved\n  " + remedy)
	}

	a.amend(target, func(c *Context) {
		if c.IDs == nil {
			c.IDs = map[ssh.Destination]string{}
		}
		c.IDs[destination] = id
	})
	return nil
}

// preferCell moves a cell to the front of its context, so that the next command neither waits for a dead host nor
// reads from a cell that has yet to receive this command's changes.
func (a *App) preferCell(target *Context, cell ssh.Destination) {
	if target.Cells[0] == cell {
		return
	}

	moveToFront := func(c *Context) {
		if i := slices.Index(c.Cells, cell); i > 0 {
			c.Cells = slices.Concat(c.Cells[i:], c.Cells[:i])
		}
	}

	a.amend(target, moveToFront)
}

// amend changes the selected context, and saves the change if it can. The file may be read-only.
func (a *App) amend(target *Context, change func(*Context)) {
	change(target)
	if target.Name == "" {
		return
	}

	_ = a.UpdateContexts(func(contexts *Contexts) error {
		saved, err := contexts.Find(target.Name)
		if err == nil {
			change(saved)
		}
		return err
	})
}

// DialCell opens a session on one remote cell, whatever the selected cluster is.
func (a *App) DialCell(destination ssh.Destination) (*Session, error) {
	l, err := a.connect(destination, ssh.Destination.StartFresh, "")
	var s *Session
	if err == nil {
		s, err = a.sessionOn(l)
	}
	if err != nil {
		return nil, exit.Errorf(exit.Unreachable, "%s: %w", destination, err)
	}

	return s, nil
}

// A starter is ssh.Destination.Start or StartFresh.
type starter func(ssh.Destination, ...string) (*ssh.Process, error)

// connect logs in to a host and checks that its cell answers and, unless cluster is empty, belongs to that cluster.
func (a *App) connect(destination ssh.Destination, start starter, cluster string) (*link, error) {
	l, err := a.openLink(destination, start)
	if err != nil {
		return nil, err
	}

	l.destination, l.mode = destination, new(trustMode)
	a.AtExit(func() { l.setIdle(nil) })

	// Both questions share one round trip.
	var asking sync.WaitGroup
	l.relay.ExpectAPI()
	asking.Go(func() { l.revocations = revocationsAt(l.dial) })
	err = a.identify(l)
	if err == nil && cluster != "" && l.self.Cluster != cluster {
		err = errors.New("the host belongs to another cluster\n  Correct the context with `colloid context set`.")
	}
	if err != nil {
		l.relay.Close()
		return nil, err
	}

	asking.Wait()
	return l, nil
}

func (a *App) openLink(destination ssh.Destination, start starter) (*link, error) {
	if a.Relay == nil && a.Reach(destination) != destination && a.mayUseSystemCell() {
		return a.linkSystemCell()
	}

	connection, err := a.startRelay(destination, start)
	if err != nil {
		return nil, err
	}
	return &link{relay: connection, dial: connection.DialAPI}, nil
}

func (a *App) startRelay(destination ssh.Destination, start starter) (*relay.Client, error) {
	if a.Relay != nil {
		pipe, err := a.Relay(destination)
		if err != nil {
			return nil, err
		}

		a.AtExit(func() { pipe.Close() })
		return relay.NewClient(pipe)
	}

	reached, words := a.Reach(destination), []string{"colloid", "relay"}
	if reached != destination && !a.Root {
		const script = `id -nG | grep -qw "$0" || set -- sudo -n "$@"; exec "$@"`
		words = append([]string{"sh", "-c", script, api.GroupWrite}, words...)
	}

	process, err := start(reached, words...)
	if err != nil {
		return nil, err
	}

	a.AtExit(process.Abandon)
	connection, err := relay.NewClient(process)
	if errors.Is(err, relay.ErrNoGreeting) {
		err = cmp.Or(ssh.WithRefusal(process.Err()), err)
	}
	if failure, ok := errors.AsType[*ssh.ExitError](err); ok && failure.Status == ssh.StatusNotFound {
		err = ErrNotInstalled
	}
	return connection, err
}

// ErrNotInstalled means that SSH has reached a host on which Colloid is not installed.
var ErrNotInstalled = errors.New("the host has no colloid command: install it with `colloid init` or `colloid cells add`")

// identify records the identity that a link's cell reports.
func (a *App) identify(l *link) error {
	s, err := a.sessionOn(l)
	if err != nil {
		return err
	}
	defer l.setIdle(s.Client)

	var status api.Status
	if err := s.Call(api.CodeStatus, []byte{0}, &status); err != nil {
		return err
	}
	if !fullCellID.MatchString(status.Cell.ID) {
		return fmt.Errorf("its cell reports the invalid ID %.40q", status.Cell.ID)
	}

	l.self = status.Cell
	l.hasPeers = slices.ContainsFunc(status.Cells, func(c api.CellInfo) bool { return !c.Self && c.State != api.MemberGone })
	return nil
}

func (a *App) sessionOn(l *link) (*Session, error) {
	connection, err := l.connection()
	if err != nil {
		return nil, err
	}
	return &Session{Client: connection, Dialer: l.dial, Path: l.destination.String(), Relay: l.relay, App: a, link: l, mode: l.mode}, nil
}

// connection returns the idle connection, or a new one.
func (l *link) connection() (*api.Client, error) {
	if idle := l.idle.Swap(nil); idle != nil {
		return idle, nil
	}
	return l.dial.Client()
}

// setIdle keeps a connection for the next session, unless it has failed.
func (l *link) setIdle(connection *api.Client) {
	if connection != nil && connection.Err() != nil {
		connection.Close()
		connection = nil
	}
	if previous := l.idle.Swap(connection); previous != nil {
		previous.Close()
	}
}

// AtExit registers a function that closes a connection when the command returns or is abandoned.
func (a *App) AtExit(closer func()) {
	a.remote.exitMutex.Lock()
	defer a.remote.exitMutex.Unlock()
	a.remote.closers = append(a.remote.closers, closer)
}

// disconnect ends every ssh process of this run.
func (a *App) disconnect() {
	a.remote.exitMutex.Lock()
	defer a.remote.exitMutex.Unlock()
	var closing sync.WaitGroup
	for _, closer := range a.remote.closers {
		closing.Go(closer)
	}
	closing.Wait()
	a.remote.closers = nil
}

// Runnerd is like operator.Do for the runnerd of the selected cell.
func (a *App) Runnerd(ctx context.Context, q operator.Request, file *os.File, each func(operator.Reply)) error {
	target, err := a.Target()
	if err != nil {
		return err
	}

	a.waiting.runnerd.Do(a.awaitRunnerd)
	if target == nil {
		path, err := a.runnerdSocket()
		if err != nil {
			return err
		}
		return operator.Do(ctx, path, q, file, each)
	}

	a.remote.dialMutex.Lock()
	current := a.remote.current
	a.remote.dialMutex.Unlock()
	if current != nil {
		return current.relay.Runnerd(ctx, q, file, each)
	}

	return a.With(func(s *Session) error { return s.Relay.Runnerd(ctx, q, file, each) })
}

// runnerdSocket returns the path of the local runnerd's socket, which is next to meshd's.
func (a *App) runnerdSocket() (string, error) {
	places := a.SocketPaths()
	for _, place := range places {
		path := filepath.Join(filepath.Dir(place), operator.SocketName)
		if _, err := os.Lstat(path); err == nil || errors.Is(err, os.ErrPermission) {
			return path, nil // on a permission error, dialing reports the required group
		}
	}

	return "", exit.Errorf(exit.Unreachable, "runnerd is not running (no socket %s next to %q)\n"+
		"  Run `colloid status` to see why. If this is not a host yet, set it up with `colloid init`.", operator.SocketName, places)
}
