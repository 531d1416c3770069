// Package server is an HTTP/1.1 and HTTP/2 server for untrusted clients. It adds to net/http the limits on connections,
// requests and stalls that bound its memory, and rejects ambiguous framing.
package server

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"time"

	"colloid.net/internal/fairshare"
	"colloid.net/internal/notice"
)

const (
	headerBytesMax   = 32 << 10
	headerTimeoutMax = 10 * time.Second
	idleTimeout      = 75 * time.Second
	// firstRequestGrace is how long a stopping server waits for the request of a client that has just connected.
	firstRequestGrace = 2 * time.Second
)

// LimitHint is the remedy for the limits that derive from Options.MaxConnections.
const LimitHint = "The busiest clients are being disconnected. Unless this is an attack or a workload hangs, " + RaiseLimit + "."

// RaiseLimit is the remedy for too few connections.
const RaiseLimit = "run `colloid cluster policy add edged 'max_connections NUMBER' --replace`"

// Options configures a Server.
type Options struct {
	// MaxConnections limits both the connections and the concurrent requests. At the limit, the client with the most
	// makes room for the others.
	MaxConnections int
	// ClientTimeout is how long a client may stall a request body or a response. The handshake and the header get as
	// long, but at most 10 s each.
	ClientTimeout time.Duration
	// Notices, if not nil, receives the limits that were hit.
	Notices *notice.Board
	// TrustOf, if not nil, reports whether a sender may state the client's address.
	TrustOf func(netip.Addr) Trust
	// ProxyProtocol makes the connections of a Balancer begin with a PROXY header.
	ProxyProtocol bool
	// Certificate enables TLS.
	Certificate func(*tls.ClientHelloInfo) (*tls.Certificate, error)
	// Passthrough, if not nil, may take TLS connections before their handshake.
	Passthrough Passthrough
}

// Server serves one listener.
type Server struct {
	options               Options
	handler               http.Handler
	http                  http.Server
	tls                   *tls.Config
	ready                 *queue
	accepted              chan struct{} // closed after the last connection has been accepted
	connections, requests fairshare.Pool
}

// Start serves on listener until Stop.
func Start(listener net.Listener, handler http.Handler, options Options) *Server {
	s := &Server{options: options, handler: handler, accepted: make(chan struct{})}
	s.ready = &queue{Listener: listener, conns: make(chan net.Conn), closed: make(chan struct{})}
	s.options.Notices = cmp.Or(options.Notices, new(notice.Board))
	if options.Certificate != nil {
		s.tls = &tls.Config{GetCertificate: options.Certificate, NextProtos: []string{"h2", "http/1.1"}}
	}

	s.http = http.Server{
		Handler: http.HandlerFunc(s.serve), Protocols: new(http.Protocols), DisableGeneralOptionsHandler: true,
		MaxHeaderBytes: headerBytesMax, ReadHeaderTimeout: min(options.ClientTimeout, headerTimeoutMax),
		IdleTimeout: idleTimeout, ErrorLog: slog.NewLogLogger(slog.Default().Handler(), slog.LevelDebug),
		// TCP keep-alives find dead clients. A ping would wait behind a slow download, and end it.
		HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams: 128, MaxReadFrameSize: 16 << 10,
			MaxReceiveBufferPerConnection: 512 << 10, MaxReceiveBufferPerStream: 512 << 10,
		},
		ConnContext: s.connContext,
		ConnState: func(conn net.Conn, state http.ConnState) {
			if f, ok := conn.(*framedConn); ok && state == http.StateHijacked {
				f.opaque, f.err = true, nil
			}
		},
	}

	s.http.Protocols.SetHTTP1(true)
	s.http.Protocols.SetHTTP2(true)
	s.http.Protocols.SetUnencryptedHTTP2(s.tls == nil) // gRPC without TLS
	go s.accept(listener)
	go func() { _ = s.http.Serve(s.ready) }()
	return s
}

// Stop frees the port. Open requests get the grace period to finish, and the result is closed when they have.
func (s *Server) Stop(grace time.Duration) <-chan struct{} {
	s.ready.Listener.Close()
	s.http.SetKeepAlivesEnabled(false)
	done := make(chan struct{})

	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), grace)
		defer cancel()

		// Shutdown drops the clients that have connected but not yet sent their request.
		<-s.accepted
		for end := time.Now().Add(min(grace, firstRequestGrace)); s.connections.Len() > 0 && time.Now().Before(end); {
			time.Sleep(10 * time.Millisecond)
		}

		close(s.ready.closed)
		_ = s.http.Shutdown(ctx)
		s.http.Close()
		close(done)
	}()

	return done
}

func (s *Server) accept(listener net.Listener) {
	defer close(s.accepted)

	for {
		conn, err := listener.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			time.Sleep(100 * time.Millisecond) // out of descriptors
			continue
		}

		accepted := &clientConn{Conn: conn, pace: pace{timeout: s.options.ClientTimeout}}
		if s.admit(accepted, conn.RemoteAddr()) {
			limitUnsent(conn)
			go s.handshake(accepted)
		}
	}
}

// admit counts a connection for a client, instead of any earlier one. It closes the connection if there is no room.
func (s *Server) admit(conn *clientConn, client net.Addr) bool {
	conn.unit.Release()
	unit, wasFull := s.connections.Acquire(ClientOf(client.String()), s.options.MaxConnections, func() { conn.Conn.Close() })
	if wasFull {
		s.reportLimit("connections")
	}
	if unit == nil {
		conn.Close()
		return false
	}

	conn.unit = unit
	return true
}

func (s *Server) reportLimit(what string) {
	s.options.Notices.Post(fmt.Sprintf("a listener reached its limit of %d %s", s.options.MaxConnections, what), LimitHint)
}

// handshake runs outside net/http so that the framing check can see the plaintext.
func (s *Server) handshake(accepted *clientConn) {
	var conn net.Conn = accepted
	if s.options.ProxyProtocol && s.trustOf(AddressOf(conn.RemoteAddr().String())) == Balancer {
		proxied, err := readProxyHeader(conn, s.http.ReadHeaderTimeout)
		if err != nil {
			slog.Debug("closing a connection", "error", err)
			conn.Close()
			return
		}

		conn = proxied

		// The connection counts against the share of the client, not that of the proxy.
		if !s.admit(accepted, proxied.RemoteAddr()) {
			return
		}
	}

	conn, isServed := s.passThrough(conn, accepted.Conn)
	if isServed {
		accepted.Close()
		return
	}

	http2 := false
	if s.tls != nil {
		ctx, cancel := context.WithTimeout(context.Background(), s.http.ReadHeaderTimeout)
		defer cancel()
		secure := tls.Server(conn, s.tls)
		if secure.HandshakeContext(ctx) != nil {
			conn.Close()
			return
		}
		conn, http2 = secure, secure.ConnectionState().NegotiatedProtocol == "h2"
	}

	if !http2 {
		conn = &framedConn{Conn: conn, socket: accepted.Conn}
	}

	select {
	case s.ready.conns <- conn:
	case <-s.ready.closed:
		conn.Close()
	}
}

// handshaken marks HTTP/1 requests as secure, because net/http does not see their TLS connection.
var handshaken = &tls.ConnectionState{HandshakeComplete: true}

func (s *Server) serve(w http.ResponseWriter, r *http.Request) {
	if s.tls != nil && r.TLS == nil {
		r.TLS = handshaken
	}

	guard := &responseGuard{ResponseWriter: w, control: http.NewResponseController(w), last: r.TransferEncoding != nil}
	if r.ProtoMajor == 2 {
		guard.timeout = s.options.ClientTimeout
		defer guard.arm(0) // for the data that net/http sends after the handler returns
	}

	var body *bodyGuard
	// A gRPC stream may be idle for any time.
	if r.ContentLength != 0 && !IsGRPC(r) {
		body = guardBody(r, guard.control, s.options.ClientTimeout)
		defer body.finish()
		r = r.WithContext(r.Context()) // net/http still needs the original body
		r.Body = body
	}

	r = s.forwarded(r)
	limit := RequestLimit{Pool: &s.requests, Size: s.options.MaxConnections, OnFull: func() { s.reportLimit("open requests") }}
	limit.Serve(guard, r, s.handler)
	if body != nil {
		body.linger(r.Context(), guard)
	}
}

// queue is the listener from which net/http takes prepared connections.
type queue struct {
	net.Listener
	conns  chan net.Conn
	closed chan struct{}
}

func (q *queue) Accept() (net.Conn, error) {
	select {
	case conn := <-q.conns:
		return conn, nil
	case <-q.closed:
		return nil, net.ErrClosed
	}
}

// clientConn holds a unit of the pool of connections, and times out writes.
type clientConn struct {
	net.Conn
	unit *fairshare.Unit
	pace pace
}

func (c *clientConn) Write(p []byte) (int, error) {
	_ = c.SetWriteDeadline(c.pace.deadline(len(p)))
	return c.Conn.Write(p)
}

func (c *clientConn) CloseWrite() error { return closeWrite(c.Conn) }

func (c *clientConn) Close() error {
	c.unit.Release()
	return c.Conn.Close()
}

func closeWrite(conn net.Conn) error {
	if half, ok := conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}
