package witness

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/fairshare"
	"colloid.net/internal/ratelog"
	"colloid.net/internal/safepath"
)

// DirectoryDefault is where the package's unit keeps the token and the tickets of a Server.
const DirectoryDefault = "/var/lib/colloid-witness"

const (
	contentMax = 64
	// objectsMax keeps a compromised host from filling the disk. A volume needs about 25 objects.
	objectsMax = 100_000
	// connectionsMax is well below the unit's limits on file descriptors and memory.
	connectionsMax = 512
	serverTimeout  = 10 * time.Second
)

// Server is a witness that keeps each object in a file. It answers a request only once the object is on disk.
type Server struct {
	token   string
	tickets *os.File // the directory, which is locked against a second server
	count   atomic.Int64
	locks   [256]sync.Mutex // by the last character of an object's name
}

// OpenServer uses an existing directory, and creates a token there if it has none.
func OpenServer(directory string) (*Server, error) {
	path := filepath.Join(directory, "tickets")
	if err := os.Mkdir(path, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, err
	}

	tickets, err := os.Open(path)
	if err != nil {
		return nil, err
	}

	s := &Server{tickets: tickets}
	if err := s.prepare(directory); err != nil {
		tickets.Close()
		return nil, err
	}
	return s, nil
}

func (s *Server) prepare(directory string) error {
	if err := unix.Flock(int(s.tickets.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return fmt.Errorf("lock %s, which another witness may be using: %w", directory, err)
	}

	names, err := s.tickets.Readdirnames(0)
	if err != nil {
		return err
	}
	s.count.Store(int64(len(names)))

	s.token, err = tokenIn(directory)
	if errors.Is(err, fs.ErrNotExist) {
		s.token = rand.Text()
		err = safepath.WriteFile(filepath.Join(directory, "token"), []byte(s.token+"\n"), 0o600)
	}
	if err != nil {
		return err
	}

	return safepath.SyncDirectory(directory)
}

func tokenIn(directory string) (string, error) {
	path := filepath.Join(directory, "token")
	text, err := os.ReadFile(path)
	token := strings.TrimSpace(string(text))
	if err == nil && !tokenPattern().MatchString(token) {
		err = fmt.Errorf("%s is damaged\n  Delete the file to get a new token.", path)
	}
	return token, err
}

// CheckElsewhere returns an error if the package's Server on this host is the witness. A Client notices that too, but not
// through a NAT. Only root can tell.
func (c Config) CheckElsewhere() error {
	if token, err := tokenIn(DirectoryDefault); err == nil && token == c.Token {
		return errLocal
	}
	return nil
}

// Close releases the directory.
func (s *Server) Close() error { return s.tickets.Close() }

// Serve answers the clients that have the token, until ctx ends.
func (s *Server) Serve(ctx context.Context, listener net.Listener) error {
	server := &http.Server{
		Handler: s, ReadTimeout: serverTimeout, WriteTimeout: serverTimeout, MaxHeaderBytes: replyMax,
		ConnState: shareConnections(),
		ErrorLog:  slog.NewLogLogger(slog.Default().Handler(), slog.LevelDebug), // anyone can cause a failed handshake
	}
	defer context.AfterFunc(ctx, func() { server.Close() })()

	err := server.Serve(tls.NewListener(listener, tlsConfig(s.token, "server", "client")))
	if errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return err
}

// shareConnections returns a hook for http.Server.ConnState that keeps to connectionsMax. Anyone can connect, so the address
// with the most connections loses one for each newcomer.
func shareConnections() func(net.Conn, http.ConnState) {
	var pool fairshare.Pool
	var units sync.Map // by connection

	return func(conn net.Conn, state http.ConnState) {
		switch state {
		case http.StateNew:
			socket := conn.(*tls.Conn).NetConn() // closing the TLS connection could wait for the client
			remote, _ := netip.ParseAddrPort(socket.RemoteAddr().String())
			unit, _ := pool.Acquire(fairshare.Client(remote.Addr()), connectionsMax, func() { socket.Close() })
			if unit == nil {
				socket.Close()
			}
			units.Store(conn, unit)

		case http.StateClosed:
			unit, _ := units.LoadAndDelete(conn)
			unit.(*fairshare.Unit).Release()
		}
	}
}

// ServeHTTP answers a request of a client that has been authenticated.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	name := strings.TrimPrefix(r.URL.Path, "/")
	content, err := io.ReadAll(http.MaxBytesReader(w, r.Body, contentMax))
	if err != nil || !hexPattern.MatchString(name) {
		w.WriteHeader(http.StatusBadRequest)
		return
	}

	status, found, err := s.execute(r.Method, name, object{content: string(content), tag: r.Header.Get("If-Match")})
	if err != nil {
		ratelog.Warn("cannot use the disk", "error", err)
		w.WriteHeader(http.StatusInternalServerError)
		return
	}

	w.Header().Set("ETag", found.tag)
	w.WriteHeader(status)
	_, _ = io.WriteString(w, found.content) // the client treats a lost reply as a no
}

// execute performs one request atomically. The status is valid only without an error.
func (s *Server) execute(method, name string, sent object) (status int, found object, err error) {
	lock := &s.locks[name[len(name)-1]]
	lock.Lock()
	defer lock.Unlock()

	path := filepath.Join(s.tickets.Name(), name)
	content, err := os.ReadFile(path)
	exists := err == nil
	if !exists && !errors.Is(err, fs.ErrNotExist) {
		return 0, object{}, err
	}

	stored := object{content: string(content), tag: fmt.Sprintf(`"%x"`, sha256.Sum256(content))}
	switch {
	case !exists && (method != http.MethodPut || sent.tag != ""):
		return http.StatusNotFound, object{}, nil
	case sent.tag != "" && sent.tag != stored.tag:
		return http.StatusPreconditionFailed, object{}, nil
	case !exists && s.count.Load() >= objectsMax:
		return http.StatusInsufficientStorage, object{}, nil
	}

	switch method {
	case http.MethodGet:
		// Reading its own ID lets a replica go on, and the write of that ID may have been interrupted before its sync.
		return http.StatusOK, stored, s.tickets.Sync()
	case http.MethodPut:
		err = safepath.WriteFile(path, []byte(sent.content), 0o600)
		if err == nil && !exists {
			s.count.Add(1)
		}
	case http.MethodDelete:
		err = os.Remove(path)
		if err == nil {
			s.count.Add(-1)
		}
	default:
		return http.StatusMethodNotAllowed, object{}, nil
	}

	return http.StatusNoContent, object{}, err
}
