package cli

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"colloid.net/internal/launcher"
	"colloid.net/ipc/api"
	"colloid.net/workload"
)

// environmentSocket is the environment variable that holds the API socket path.
const environmentSocket = "COLLOID_SOCKET"

// socketPaths returns the candidate API socket paths in order of preference. An explicit path is the only candidate.
func (a *app) socketPaths() []string {
	if a.socket != "" {
		return []string{plainPath(a.socket)}
	}
	if path := a.Variable(environmentSocket); path != "" {
		return []string{plainPath(path)}
	}
	if dir := a.Variable(launcher.EnvironmentDirectory); dir != "" {
		return []string{filepath.Join(launcher.RunDirectory(dir), launcher.SocketName),
			filepath.Join(dir, launcher.SocketName)}
	}
	places := []string{filepath.Join(launcher.SystemRunDirectory, launcher.SocketName)}
	if dir := launcher.UserDirectory(a.Variable); dir != "" {
		places = append(places, filepath.Join(launcher.RunDirectory(dir), launcher.SocketName))
	}
	return places
}

// plainPath prefixes a relative path with "./", because package unixsock rejects names that are not clearly file paths.
func plainPath(path string) string {
	if filepath.IsAbs(path) || strings.HasPrefix(path, ".") || strings.HasPrefix(path, "@") {
		return path
	}
	return "." + string(filepath.Separator) + path
}

// session is one connection to the daemon.
type session struct {
	client *api.Client
	path   string
	app    *app

	transaction *transaction // see atomically
}

// dial connects to the first socket on which a daemon responds.
func (a *app) dial() (*session, error) {
	var refused error
	places := a.socketPaths()
	for _, path := range places {
		if _, err := os.Lstat(path); errors.Is(err, os.ErrNotExist) {
			continue
		}
		if errors.Is(unix.Access(path, unix.W_OK), unix.EACCES) {
			refused = fmt.Errorf("%s: %w: run as root or join group %s (and %s to make changes)", path,
				os.ErrPermission, api.GroupRead, api.GroupWrite)
			continue
		}
		client, err := api.Dial(path)
		if err == nil {
			return &session{client: client, path: path, app: a}, nil
		}
		if !errors.Is(refused, os.ErrPermission) {
			refused = err // includes the remedy
		}
	}
	switch {
	case errors.Is(refused, os.ErrPermission): // a daemon may be listening
		return nil, fail(ExitError, "%w", refused)
	case refused == nil && serviceInstalled() &&
		slices.Contains(places, filepath.Join(launcher.SystemRunDirectory, "colloid.sock")):
		return nil, fail(ExitUnreachable, "%w: see `systemctl status colloid-meshd`, or start it with "+
			"`systemctl start colloid.target`", errNoDaemon)
	case refused != nil:
		return nil, fail(ExitUnreachable, "%w", refused)
	}
	return nil, fail(ExitUnreachable, "%w (no socket at %s): start it with `colloid`, "+
		"or set --socket", errNoDaemon, strings.Join(places, " or "))
}

// errNoDaemon means that none of the candidate sockets exists.
var errNoDaemon = errors.New("the daemon is not running")

func (s *session) close() { s.client.Close() }

// with connects to the daemon, calls f and closes the connection.
func (a *app) with(f func(*session) error) error {
	s, err := a.dial()
	if err != nil {
		return err
	}
	defer s.close()
	return f(s)
}

// call sends a request and decodes the JSON reply into document, which is nil if no reply body is expected.
func (s *session) call(code api.Code, payload []byte, document any) error {
	reply, err := s.client.Do(code, payload)
	if err != nil || document == nil {
		return err
	}
	return understand(reply, document)
}

// callOptional is like call, but an empty reply leaves document unchanged.
func (s *session) callOptional(code api.Code, payload []byte, document any) error {
	reply, err := s.client.Do(code, payload)
	if err != nil || len(reply) == 0 {
		return err
	}
	return understand(reply, document)
}

func understand(reply []byte, document any) error {
	if err := json.Unmarshal(reply, document); err != nil {
		return fail(ExitError, "cannot decode the daemon's reply (%w): check that colloid and meshd are the same version", err)
	}
	return nil
}

// explain converts an error from call into a failure prefixed with the subject of the request.
func (s *session) explain(what string, err error) error {
	var f *failure
	var refused *api.ReplyError
	switch {
	case err == nil || errors.As(err, &f):
		return err
	case errors.Is(err, api.ErrNotFound):
		return fail(ExitError, "%s: not found", what)
	case errors.As(err, &refused):
		text := strings.TrimPrefix(refused.Error(), what+": ") // avoid repeating the key
		return fail(ExitError, "%s: %s%s", what, printable(text), hint(refused.Errno, text))
	}
	return fail(ExitUnreachable, "%s: the daemon at %s: %w", what, s.path, err)
}

// keyLengthMax is the maximum length of a key in bytes.
const keyLengthMax = 96

// hint returns the remedy for an API error code, unless the daemon's message already includes it.
func hint(number uint16, text string) string {
	switch {
	case number == api.ErrorPermission && !strings.Contains(text, api.GroupWrite):
		return ": run as root or join group " + api.GroupWrite
	case number == api.ErrorBusy && !strings.Contains(text, "try again"):
		return ": try again in a few seconds"
	case number == api.ErrorNoSpace && strings.Contains(text, "disk"):
		return ": free disk space on this cell"
	}
	return ""
}

// get reads a key. For a missing key it returns no values and no error.
func (s *session) get(key string) (*api.Entries, error) {
	entries := &api.Entries{Key: key}
	err := s.call(api.CodeGet, []byte(key), entries)
	if errors.Is(err, api.ErrNotFound) {
		return &api.Entries{Key: key}, nil
	}
	return entries, s.explain(key, err)
}

// list returns the keys with a prefix, sorted.
func (s *session) list(prefix string) ([]string, error) {
	var keys api.KeyList
	if err := s.call(api.CodeList, []byte(prefix), &keys); err != nil {
		return nil, s.explain("list keys", err)
	}
	slices.Sort(keys.Keys)
	return keys.Keys, nil
}

// Flags of a STATUS request.
const statusMetrics = 1

func (s *session) status(metrics bool) (*api.Status, error) {
	flags := byte(0)
	if metrics {
		flags = statusMetrics
	}
	status := new(api.Status)
	return status, s.explain("status", s.call(api.CodeStatus, []byte{flags}, status))
}

func (s *session) hello() (*api.HelloReply, error) {
	reply := new(api.HelloReply)
	request := binary.BigEndian.AppendUint16(nil, api.ProtocolVersion)
	return reply, s.explain("hello", s.call(api.CodeHello, request, reply))
}

var workloadKinds = []workload.Kind{workload.KindSpread, workload.KindStateful, workload.KindWasm, workload.KindJob}

// fullKey completes the shorthand "web" to "spread.web" when only one kind of workload has the name.
func (s *session) fullKey(name string) (string, error) {
	if !workload.ValidName(name) {
		if !strings.Contains(name, ".") || len(name) > keyLengthMax || printable(name) != name {
			return "", fail(ExitUsage, "invalid key %.80q: use a workload name, or a key such as spread.web", name)
		}
		return name, nil // a full key, which the daemon validates
	}
	var found []string
	for _, kind := range workloadKinds {
		key := workload.Key(kind, name)
		entries, err := s.get(key)
		if err != nil {
			return "", err
		}
		if len(liveValues(entries)) > 0 {
			found = append(found, key)
		}
	}
	switch len(found) {
	case 0:
		return "", s.unknownWorkload(name)
	case 1:
		return found[0], nil
	}
	return "", fail(ExitUsage, "%s is ambiguous, use one of %q", name, found)
}
