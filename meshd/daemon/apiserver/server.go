package apiserver

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/api"
	"colloid.net/ipc/invoke"
	"colloid.net/ipc/unixsock"
)

// Request is one command, framed, authorised and, for Connect, resolved.
type Request struct {
	Code    api.Code
	Payload []byte
	UID     uint32 // client's UID, from the kernel
	// Connect only:
	Addresses []netip.AddrPort
	JoinToken string // text after "#", if any
	Merge     bool
	Startup   bool
	Invite    bool
}

// Response is the result of a Request: a payload for OK and Conflict, or an error number and message for Error.
type Response struct {
	Status  api.ReplyStatus
	Payload []byte
	Errno   uint16
	Text    string
}

// Handler executes a request on the client's goroutine and may block. The context is cancelled when the server closes.
type Handler func(ctx context.Context, request Request) Response

// Options configures Listen.
type Options struct {
	// Path of the socket. Its directory is created with mode 0750 if missing.
	Path   string
	Handle Handler
	// OpenStream starts a stream without blocking. If it is nil, streams are rejected.
	OpenStream func(open api.StreamOpen, uid uint32, sink Sink) Handle
	// Log receives a line for each write and each rejected client.
	Log func(line string)
	// UID is the daemon's user, who has full access.
	UID uint32
	// EdgeUID is edged's user, who may use only the ingress commands, whatever its groups. 0 means none.
	EdgeUID uint
	// ControlUID is controld's user, who is restricted in the same way to the control plane's commands.
	ControlUID uint
	// NotifyUID is notifyd's user, who is restricted in the same way to api.CodeNotify.
	NotifyUID uint
	// BackupUID is the user of the backup unit, who may read everything, including secrets, and change nothing.
	BackupUID uint
	// DialControl connects to the controld that has a public key. It may be nil.
	DialControl func(ctx context.Context, key [32]byte) (net.Conn, error)
	// ReadGroup and WriteGroup are group numbers, NoGroup for none.
	ReadGroup, WriteGroup int
	// Resolver is net.DefaultResolver if nil.
	Resolver Resolver

	// OnFault is called when the socket file was removed or replaced, with a message, a remedy and whether it was
	// recreated.
	OnFault func(text, hint string, repaired bool)

	// Shortened in tests.
	requestTimeout, watchInterval time.Duration
}

// DefaultOptions returns options for the current user and the groups colloid and colloid-admin.
func DefaultOptions(path string, handle Handler) Options {
	return Options{
		Path: path, Handle: handle, UID: uint32(os.Geteuid()),
		ReadGroup: LookupGroup(api.GroupRead), WriteGroup: LookupGroup(api.GroupWrite),
	}
}

// ErrObstructed means that the socket path is occupied by a file that an operator must remove.
var ErrObstructed = errors.New("control")

// Server owns the socket.
type Server struct {
	options Options
	context context.Context
	cancel  context.CancelFunc
	group   sync.WaitGroup

	refusals refusals

	mutex    sync.Mutex // guards the fields below
	listener *net.UnixListener
	place    place // identity of the socket file
	clients  map[*client]struct{}
	closed   bool

	invokeSecond     time.Time // start of the invocation log's rate limit window
	invokeLines      int
	invokeSuppressed int // invocations not logged since the last line
}

// Listen creates the socket, replacing a stale one. It fails if another daemon is listening.
func Listen(options Options) (*Server, error) {
	if err := api.CheckPath(options.Path); err != nil {
		return nil, err
	}
	if options.Log == nil {
		options.Log = func(string) {}
	}
	if options.Resolver == nil {
		options.Resolver = net.DefaultResolver
	}
	if options.requestTimeout == 0 {
		options.requestTimeout = api.RequestTimeoutSec * time.Second
	}

	if options.OnFault == nil {
		options.OnFault = func(string, string, bool) {}
	}
	if options.watchInterval == 0 {
		options.watchInterval = watchInterval
	}

	listener, mine, err := bind(&options)
	if err != nil {
		return nil, err
	}

	s := &Server{options: options, listener: listener, place: mine, clients: map[*client]struct{}{}}
	s.refusals.log = options.Log
	s.context, s.cancel = context.WithCancel(context.Background())
	return s, nil
}

func bind(options *Options) (*net.UnixListener, place, error) {
	directory := filepath.Dir(options.Path)
	if err := os.MkdirAll(filepath.Dir(directory), 0o755); err != nil {
		return nil, place{}, fmt.Errorf("control: create the socket directory: %w", err)
	}

	err := os.Mkdir(directory, 0o750)
	if err != nil && !errors.Is(err, os.ErrExist) {
		return nil, place{}, fmt.Errorf("control: create the socket directory: %w", err)
	}
	if err == nil {
		options.giveToGroup(directory)
	}
	if err := removeStale(options.Path); err != nil {
		return nil, place{}, err
	}

	return listenAt(options)
}

// giveToGroup changes the group of path to ReadGroup. Failure, as for an unprivileged daemon outside that group, is
// only logged.
func (o *Options) giveToGroup(path string) {
	if o.ReadGroup == NoGroup {
		return
	}

	var stat unix.Stat_t
	if unix.Stat(path, &stat) == nil && int(stat.Gid) == o.ReadGroup {
		return
	}
	if err := os.Chown(path, -1, o.ReadGroup); err != nil {
		o.Log(fmt.Sprintf("control: cannot chown %s to group %d, so its members have no access: %v",
			path, o.ReadGroup, err))
	}
}

func removeStale(path string) error {
	info, err := os.Lstat(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("control: %w", err)
	}
	if info.Mode().Type() != os.ModeSocket {
		return fmt.Errorf("%w: %s exists and is not a socket: move it away", ErrObstructed, path)
	}

	connection, err := net.DialTimeout("unix", path, time.Second)
	if err == nil {
		connection.Close()
	}

	stale := errors.Is(err, unix.ECONNREFUSED) || errors.Is(err, os.ErrNotExist)
	if !stale {
		return fmt.Errorf("control: a daemon is already running at %s: stop it or set COLLOID_DIR", path)
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("control: %w", err)
	}

	return nil
}

// Serve accepts clients until Close; it returns nil then.
func (s *Server) Serve() error {
	go s.watch()
	for {
		connection, err := s.accept()
		if err != nil {
			if s.isClosed() {
				return nil
			}

			outOfDescriptors := errors.Is(err, unix.EMFILE) || errors.Is(err, unix.ENFILE)
			outOfMemory := errors.Is(err, unix.ENOMEM) || errors.Is(err, unix.ENOBUFS)
			if outOfDescriptors || outOfMemory || errors.Is(err, unix.ECONNABORTED) {
				s.options.Log(fmt.Sprintf("control: accept: %v", err))
				time.Sleep(100 * time.Millisecond) // wait for clients to free descriptors
				continue
			}

			return fmt.Errorf("control: %w", err)
		}

		s.admit(connection)
	}
}

func (s *Server) isClosed() bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return s.closed
}

// Close removes the socket, cancels running requests and waits for the clients' goroutines.
func (s *Server) Close() error {
	s.mutex.Lock()
	s.closed = true
	if placeOf(s.options.Path) == s.place {
		os.Remove(s.options.Path)
	}

	err := s.listener.Close()
	for c := range s.clients {
		c.connection.Close()
	}

	s.mutex.Unlock()
	s.cancel()
	s.group.Wait()
	if errors.Is(err, net.ErrClosed) {
		return nil
	}

	return err
}

// admit accepts or rejects a new connection.
func (s *Server) admit(connection *net.UnixConn) {
	who, err := unixsock.PeerCredentials(connection)
	if err != nil {
		s.refuse(connection, api.ErrorPermission, "cannot read the client's credentials: "+err.Error())
		return
	}

	may := s.levelOf(&who)
	if may == levelNone {
		s.refusals.say(time.Now(), refusedConnection, &who, "was refused")
		s.refuse(connection, api.ErrorPermission, fmt.Sprintf(
			"uid %d may not use this daemon: run as root or join group %s", who.UID, api.GroupRead))
		return
	}

	if reason := s.add(newClient(s, connection, who, may)); reason != "" {
		s.refusals.say(time.Now(), refusedPlace, &who, "was refused: %s", reason)
		s.refuse(connection, api.ErrorBusy, reason)
	}
}

// refuse sends an error and closes the connection. The frame fits in the socket buffer, so it does not block. Clients
// look for this frame when their write fails.
func (s *Server) refuse(connection *net.UnixConn, errno uint16, text string) {
	_ = connection.SetWriteDeadline(time.Now().Add(100 * time.Millisecond))
	_, _ = connection.Write(api.AppendError(nil, errno, text))
	connection.Close()
}

// privileged reports whether the client may use the reserved slots; see api.RootClients.
func (s *Server) privileged(who *unixsock.Credentials) bool {
	return who.UID == 0 || who.UID == s.options.UID
}

// add registers and starts a client, or returns the reason it cannot. If no slot is free, it evicts the longest-idle
// client that has been idle for the request timeout.
func (s *Server) add(c *client) (refusal string) {
	s.mutex.Lock()
	defer s.mutex.Unlock()

	if s.closed {
		return "the daemon is stopping"
	}

	places := api.ClientsMax
	if !s.privileged(&c.who) {
		places -= api.RootClients
		if c.may == levelRead {
			places -= api.OperatorClients
		}
		if !s.freeSlot(api.UserClientsMax, func(other *client) bool { return other.who.UID == c.who.UID }) {
			return fmt.Sprintf("uid %d already has %d connections: close one", c.who.UID, api.UserClientsMax)
		}
	}

	if !s.freeSlot(places, func(*client) bool { return true }) {
		return fmt.Sprintf("%d clients are already connected: close one", len(s.clients))
	}

	s.clients[c] = struct{}{}
	s.group.Go(c.read) // start under the lock so that Close waits for them
	s.group.Go(c.write)
	return ""
}

// freeSlot reports whether fewer than places clients match kind, evicting an idle one if necessary.
func (s *Server) freeSlot(places int, kind func(*client) bool) bool {
	count := 0
	var idlest *client
	var idle time.Time
	for other := range s.clients {
		if !kind(other) {
			continue
		}
		count++
		if since := other.idleSince(); !since.IsZero() && (idlest == nil || since.Before(idle)) {
			idlest, idle = other, since
		}
	}

	if count < places {
		return true
	}
	if idlest == nil || count > places || time.Since(idle) < s.options.requestTimeout {
		return false
	}

	idlest.connection.Close()
	delete(s.clients, idlest)
	return true
}

func (s *Server) remove(c *client) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	delete(s.clients, c)
}

// execute authorizes and executes a request.
func (s *Server) execute(who *unixsock.Credentials, may level, code api.Code, payload []byte) Response {
	need, known := levels[code]
	if !known {
		return failure(api.ErrorInvalid,
			fmt.Sprintf("command %#x is unknown: the daemon may be an older version", byte(code)))
	}
	if need > may && !helperCommands[may][code] {
		s.refusals.say(time.Now(), refusedCommand, who, "was refused %s", describe(code, payload))
		return failure(api.ErrorPermission, may.refusal(who.UID))
	}
	if need == levelWrite && backupCommands[code] && !s.mayActAsBackup(who, may) {
		return failure(api.ErrorInvalid, onlyBackup)
	}

	if code == api.CodeAccess {
		return Response{Status: api.OK, Payload: fmt.Append(nil, may == levelWrite)}
	}

	request := Request{Code: code, Payload: payload, UID: who.UID}
	if code == api.CodeConnect {
		if err := s.resolve(&request); err != nil {
			return failure(api.ErrorInvalid, err.Error())
		}
	}

	// A timer repeats its note about each service with a copy twice a minute, and that note changes only an alarm.
	if need == levelWrite && !isHelperCommand(code) && code != api.CodeNoteEdits {
		s.note(who, code, payload)
	}

	return s.options.Handle(s.context, request)
}

// invokeLinesPerSecond limits the logging of invocations, which can number thousands per second.
const invokeLinesPerSecond = 10

// note logs a write. Invocations over the rate limit are counted in the next logged one.
func (s *Server) note(who *unixsock.Credentials, code api.Code, payload []byte) {
	more := ""
	if code == api.CodeWasmInvoke {
		s.mutex.Lock()
		now := time.Now()
		if now.Sub(s.invokeSecond) >= time.Second {
			s.invokeSecond, s.invokeLines = now, 0
		}

		s.invokeLines++
		if s.invokeLines > invokeLinesPerSecond {
			s.invokeSuppressed++
			s.mutex.Unlock()
			return
		}

		if s.invokeSuppressed > 0 {
			more = fmt.Sprintf(", and %d earlier invocations were not logged", s.invokeSuppressed)
			s.invokeSuppressed = 0
		}

		s.mutex.Unlock()
	}

	s.options.Log(fmt.Sprintf("control: uid %d (pid %d): %s%s", who.UID, who.PID, describe(code, payload), more))
}

func failure(errno uint16, text string) Response {
	return Response{Status: api.Error, Errno: errno, Text: text}
}

// targetsMax limits the targets of a Connect request.
const targetsMax = 64

// resolve parses and resolves the targets of a Connect request.
func (s *Server) resolve(request *Request) error {
	if len(request.Payload) < 1 || request.Payload[0] > api.ConnectInvite {
		return errors.New("malformed connect request")
	}

	for _, text := range strings.SplitN(string(request.Payload[1:]), " ", targetsMax) {
		target, err := ParseTarget(text)
		if err != nil {
			return err
		}

		addresses, err := Resolve(s.context, s.options.Resolver, target)
		if err != nil {
			return err
		}

		request.Addresses = append(request.Addresses, addresses...)
		request.JoinToken = cmp.Or(request.JoinToken, target.Key)
	}

	mode := request.Payload[0]
	request.Merge, request.Startup, request.Invite = mode == api.ConnectMerge, mode == api.ConnectStartup, mode == api.ConnectInvite
	return nil
}

// describe summarizes a request for the log, omitting values and secrets.
func describe(code api.Code, payload []byte) string {
	switch code {
	case api.CodeSet, api.CodeDelete, api.CodeResolve:
		name := map[api.Code]string{api.CodeSet: "set", api.CodeDelete: "delete", api.CodeResolve: "resolve"}[code]
		if w, err := api.ParseWriteRequest(payload); err == nil {
			return fmt.Sprintf("%s %q", name, w.Key)
		}
		return name
	case api.CodeConnect:
		if len(payload) > 0 {
			first, _, _ := strings.Cut(string(payload[1:]), " ")
			if target, err := ParseTarget(first); err == nil {
				return fmt.Sprintf("connect to %s", net.JoinHostPort(target.Host, fmt.Sprint(target.Port)))
			}
		}
		return "connect"
	case api.CodeSignedWrite:
		return "signed " + describe(api.CodeSet, payload)
	case api.CodeStatement:
		return "signed statement"
	case api.CodeRecordRelease:
		return "record a release"
	case api.CodeDigestKey:
		return fmt.Sprintf("digest key of %.96q", payload)
	case api.CodeAttendRestore:
		return fmt.Sprintf("continue the restore of %.96q", payload)
	case api.CodeNotePull:
		return fmt.Sprintf("note a pull of %.96q", payload[min(len(payload), 1):])
	case api.CodeNoteUpdate:
		return "note the outcome of an update"
	case api.CodeNoteEdits:
		return "note the unsent edits of a workload"
	case api.CodeKeepSecrets:
		return "prepare the secrets of a rollback"
	case api.CodeLeave:
		return "leave"
	case api.CodeAcceptLoss:
		return "accept-loss"
	case api.CodeForget:
		return fmt.Sprintf("forget %x", payload[:min(len(payload), 8)])
	case api.CodeRebalance:
		return fmt.Sprintf("rebalance %.1x", payload)
	case api.CodeLabel:
		return fmt.Sprintf("label %.300q", payload)
	case api.CodeDrain:
		return fmt.Sprintf("drain %x", payload[:min(len(payload), 9)])
	case api.CodeEnvironment: // never log secret values
		if r, err := api.ParseEnvironmentRequest(payload); err == nil {
			return fmt.Sprintf("environment of %q", r.Key)
		}
		return "environment"
	case api.CodeWasmInvoke: // never log the arguments
		if name, call, err := invoke.ParseCall(payload); err == nil {
			return fmt.Sprintf("invoke %q of %q", call.Function, name)
		}
		return "invoke"
	case api.CodeRevoke:
		return fmt.Sprintf("revocation %.300q", payload)
	case api.CodeAdmission:
		return fmt.Sprintf("admission %.300q", payload)
	}

	return fmt.Sprintf("command %#x", byte(code))
}

// frame encodes a response.
func frame(r Response) []byte {
	switch r.Status {
	case api.OK:
		if len(r.Payload) <= api.ReplyMax {
			return api.AppendReply(nil, r.Payload)
		}
		return api.AppendError(nil, api.ErrorIO,
			fmt.Sprintf("the reply has %d bytes; the limit is %d", len(r.Payload), api.ReplyMax))
	case api.NotFound:
		return api.AppendFrame(nil, byte(api.NotFound), nil)
	case api.Conflict:
		if len(r.Payload) <= api.OutputQueueMax {
			return api.AppendFrame(nil, byte(api.Conflict), r.Payload)
		}
		small, _ := json.Marshal(api.Entries{}) // too many values to list; still report the conflict
		return api.AppendFrame(nil, byte(api.Conflict), small)
	case api.Error:
		return api.AppendError(nil, r.Errno, r.Text)
	}

	panic(fmt.Sprintf("control: unexpected response status %d", r.Status))
}
