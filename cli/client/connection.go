package client

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"colloid.net/cli/client/paths"
	"colloid.net/cli/client/relay"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// environmentSocket is the environment variable that holds the API socket path.
const environmentSocket = "COLLOID_SOCKET"

// SocketPaths returns the candidate API socket paths in order of preference. An explicit path is the only candidate.
func (a *App) SocketPaths() []string {
	if a.Socket != "" {
		return []string{PlainPath(a.Socket)}
	}
	if path := a.Variable(environmentSocket); path != "" {
		return []string{PlainPath(path)}
	}
	if dir := a.Variable(paths.EnvironmentDirectory); dir != "" {
		return []string{filepath.Join(paths.RunDirectory(dir), paths.SocketName),
			filepath.Join(dir, paths.SocketName)}
	}

	places := []string{filepath.Join(paths.SystemRunDirectory, paths.SocketName)}
	if dir := paths.UserDirectory(a.Variable); dir != "" {
		places = append(places, filepath.Join(paths.RunDirectory(dir), paths.SocketName))
	}

	return places
}

// PlainPath prefixes a relative path with "./", because package unixsock rejects names that are not clearly file paths.
func PlainPath(path string) string {
	if filepath.IsAbs(path) || strings.HasPrefix(path, ".") || strings.HasPrefix(path, "@") {
		return path
	}
	return "." + string(filepath.Separator) + path
}

// Session is one connection to the daemon.
type Session struct {
	Client *api.Client
	Dialer api.Dialer    // opens more connections to the same daemon
	Path   string        // of the socket, or the SSH destination of a remote cell
	Relay  *relay.Client // nil for the local cell
	App    *App

	link      *link // nil for the local cell
	mode      *trustMode
	isAlone   bool // it asks no peers
	isPeer    bool
	distrusts bool // see Distrusting
	isPinned  bool // see WithPinnedCell

	transaction  *transaction // see atomically
	hasCompacted bool
	isLost       bool   // Persist has given up
	changeIndex  uint64 // see Await
}

// Dial connects to the selected cell: one of a remote cluster, or else the local one. If the command catches up, the cell
// has done so when Dial returns, unless it has only just started.
func (a *App) Dial() (*Session, error) {
	s, err := a.dial()
	if err != nil {
		return nil, err
	}

	s.catchUpOnce(skipSync)
	return s, nil
}

func (a *App) dial() (*Session, error) {
	target, err := a.Target()
	if err != nil {
		return nil, err
	}
	if target != nil {
		return a.dialRemote(target)
	}
	return a.dialLocal()
}

// FindAPI is like Dial, but returns only the means of opening connections.
func (a *App) FindAPI() (api.Dialer, error) {
	s, err := a.Dial()
	if err != nil {
		return nil, err
	}

	s.Close()
	return s.Dialer, nil
}

// dialLocal connects to the first socket on which a daemon responds.
func (a *App) dialLocal() (*Session, error) {
	if runtime.GOOS != "linux" && a.Socket == "" {
		return nil, exit.Errorf(exit.Unreachable, "no cluster is selected\n"+
			"  Create one with `colloid init USER@HOST`, or name an existing one with `colloid context set`.")
	}

	var refused error
	places := a.SocketPaths()
	for _, path := range places {
		if _, err := os.Lstat(path); errors.Is(err, os.ErrNotExist) {
			continue
		}

		if accessDenied(path) {
			refused = fmt.Errorf("%s: %w: run as root or join group %s (and %s to make changes)", path,
				os.ErrPermission, api.GroupRead, api.GroupWrite)
			continue
		}

		client, err := api.Dial(path)
		if err == nil {
			return &Session{Client: client, Dialer: api.SocketDialer(path), Path: path, App: a, mode: &a.localMode}, nil
		}
		if !errors.Is(refused, os.ErrPermission) {
			refused = err // includes the remedy
		}
	}

	switch {
	case errors.Is(refused, os.ErrPermission): // a daemon may be listening
		return nil, exit.Errorf(exit.Failed, "%w", refused)
	case refused == nil && ServiceInstalled() &&
		slices.Contains(places, filepath.Join(paths.SystemRunDirectory, "colloid.sock")):
		return nil, exit.Errorf(exit.Unreachable, "%w\n"+
			"  See `systemctl status colloid-meshd`, or start it with `systemctl start colloid.target`.", ErrNoDaemon)
	case refused != nil:
		return nil, exit.Errorf(exit.Unreachable, "%w", refused)
	}

	return nil, exit.Errorf(exit.Unreachable, "%w (no socket at %s)\n"+
		"  To create a cluster, run `colloid init USER@HOST`. To use an existing cluster, run `colloid context set`.\n"+
		"  To run the daemon on this machine, start it with `colloid`, or name its socket with --socket.",
		ErrNoDaemon, strings.Join(places, " or "))
}

// ErrNoDaemon means that none of the candidate sockets exists.
var ErrNoDaemon = errors.New("the daemon is not running")

func (s *Session) Close() { s.Client.Close() }

// With connects to the daemon, calls f and closes the connection.
func (a *App) With(f func(*Session) error) error {
	s, err := a.dial()
	if err != nil {
		return err
	}
	defer s.Close()

	s.catchUpOnce(a.AwaitsSync)
	return f(s)
}

// Call sends a request and decodes the JSON reply into document, which is nil if no reply body is expected.
func (s *Session) Call(code api.Code, payload []byte, document any) error {
	reply, err := s.Do(code, payload)
	if err != nil || document == nil {
		return err
	}
	return understand(reply, document)
}

// CallOptional is like call, but an empty reply leaves document unchanged.
func (s *Session) CallOptional(code api.Code, payload []byte, document any) error {
	reply, err := s.Do(code, payload)
	if err != nil || len(reply) == 0 {
		return err
	}
	return understand(reply, document)
}

func understand(reply []byte, document any) error {
	if err := json.Unmarshal(reply, document); err != nil {
		return exit.Errorf(exit.Failed, "cannot decode the daemon's reply (%w)\n"+
			"  Check that colloid and meshd are the same version.", err)
	}
	return nil
}

// Explain converts an error from call into a failure prefixed with the subject of the request.
func (s *Session) Explain(what string, err error) error {
	key := what
	what = NameOf(what)

	var f *exit.Error
	var refused *api.ReplyError
	switch {
	case err == nil || errors.As(err, &f):
		return err
	case errors.Is(err, api.ErrNotFound):
		return exit.Errorf(exit.Failed, "%s: not found", what)
	case errors.As(err, &refused):
		text := strings.TrimPrefix(refused.Error(), key+": ") // avoid repeating the key

		// A host calls a command invalid if it does not know it.
		if refused.Errno == api.ErrorInvalid {
			text += s.versionDetail()
		}
		return exit.Errorf(exit.Failed, "%s: %s%s", what, text, hint(refused.Errno, text))
	}

	if s.Relay != nil { // the request is not repeated on another cell
		return exit.Errorf(exit.Unreachable, "%s: the daemon at %s: %w; a change may still have taken effect", what, s.Path, err)
	}

	return exit.Errorf(exit.Unreachable, "%s: the daemon at %s: %w", what, s.Path, err)
}

// KeyLengthMax is the maximum length of a key in bytes.
const KeyLengthMax = 96

// hint returns the remedy for an API error code, unless the daemon's message already includes it.
func hint(number uint16, text string) string {
	if number == api.ErrorPermission && !strings.Contains(text, api.GroupWrite) {
		return "\n  Run as root or join group " + api.GroupWrite + "."
	}
	return ""
}

// List returns the keys with a prefix, sorted.
func (s *Session) List(prefix string) ([]string, error) {
	var keys api.KeyList
	if err := s.Call(api.CodeList, []byte(prefix), &keys); err != nil {
		return nil, s.Explain("list keys", err)
	}
	slices.Sort(keys.Keys)
	return keys.Keys, nil
}

// Flags of a STATUS request.
const statusMetrics = 1

// Status returns the cell's view of the cluster.
func (s *Session) Status() (*api.Status, error) { return s.readStatus(0) }

// StatusWithMetrics is like Status, and includes the cell's metrics.
func (s *Session) StatusWithMetrics() (*api.Status, error) { return s.readStatus(statusMetrics) }

func (s *Session) readStatus(flags byte) (*api.Status, error) {
	status, err := api.ReadStatus(s.Call, flags)
	if err != nil {
		return status, s.Explain("status", err)
	}

	for i, alarm := range status.Alarms {
		status.Alarms[i].Hint = s.App.Advise(alarm.Hint)
	}
	for i, w := range status.Workloads {
		status.Workloads[i].Reason = s.App.Advise(w.Reason)
	}
	return status, nil
}

// Hello returns the daemon's identity and state.
func (s *Session) Hello() (*api.HelloReply, error) {
	reply := new(api.HelloReply)
	request := binary.BigEndian.AppendUint16(nil, api.ProtocolVersion)
	return reply, s.Explain("hello", s.Call(api.CodeHello, request, reply))
}

// WorkloadKinds lists the key prefixes under which workloads are stored.
var WorkloadKinds = []workload.Kind{workload.KindSpread, workload.KindStateful, workload.KindWasm, workload.KindJob}

// FullKey is like Keys, but refuses a project.
func (s *Session) FullKey(name string) (string, error) {
	keys, err := s.Keys(name)
	if err != nil {
		return "", err
	}

	name = s.Qualify(name)
	if keys[0] == name || (len(keys) == 1 && NameOf(keys[0]) == name) {
		return keys[0], nil
	}

	for i, key := range keys {
		keys[i] = NameOf(key)
	}

	return "", exit.Errorf(exit.Usage, "%s is a project: choose from its workloads: %s", name, strings.Join(keys, ", "))
}

// Each calls f for every key that a name selects, even after a failure, and returns the first error.
func (s *Session) Each(name string, f func(key string) error) error {
	keys, err := s.Keys(name)
	for _, key := range keys {
		err = cmp.Or(err, f(key))
	}
	return err
}

// keys is like Keys for a qualified name. If project is not nil, the name must be that of one of its services.
func (s *Session) keys(name string, project *LocalProject) ([]string, error) {
	if !workload.ValidName(name) {
		if !strings.Contains(name, ".") || len(name) > KeyLengthMax || output.Printable(name) != name {
			return nil, exit.Errorf(exit.Usage, "invalid key %.80q\n  Use a workload name, or a key such as spread.web.", name)
		}
		return []string{name}, nil // a full key, which the daemon validates
	}

	var candidates []string
	for _, kind := range WorkloadKinds {
		candidates = append(candidates, workload.Key(kind, name))
	}

	all, err := s.getEach(candidates)
	if err != nil {
		return nil, err
	}

	var found []string
	for _, entries := range all {
		if project != nil {
			if err := project.checkService(entries); err != nil {
				return nil, err
			}
		}
		if len(LiveValues(entries)) > 0 {
			found = append(found, entries.Key)
		}
	}

	switch {
	case len(found) == 0 && project != nil: // the service db of shop is not the project shop-db
		return nil, s.UnknownWorkload(name)
	case len(found) == 0:
		return s.projectKeys(name)
	case len(found) == 1:
		return found, nil
	}

	return nil, exit.Errorf(exit.Usage, "%s is ambiguous, use one of %q", name, found)
}

func (s *Session) projectKeys(project string) ([]string, error) {
	keys, err := Agree(s, "the workloads of "+project, func(host *Session) (keys []string, err error) {
		status, err := host.Status()
		for _, w := range status.Workloads {
			// A workload with the project's own name would have been found by its key.
			if w.Project == project && NameOf(w.Key) != project {
				keys = append(keys, w.Key)
			}
		}
		return keys, err
	})
	if err != nil {
		return nil, err
	}

	if len(keys) == 0 {
		return nil, s.UnknownWorkload(project)
	}

	return keys, nil
}
