package server

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/netip"
	"time"
)

// helloBytesMax bounds what is buffered of a ClientHello. Real ones have a few KiB.
const helloBytesMax = 32 << 10

// Passthrough serves the TLS connections for which another server has the certificates.
type Passthrough interface {
	// Shares reports whether any connection to a port may be for the other server.
	Shares(port uint16) bool
	// PassThrough serves a connection and returns true, or returns false without using it. serverName is "" if the client
	// has named none. ctx is like that of a request.
	PassThrough(ctx context.Context, conn net.Conn, serverName string) bool
}

// Arrival describes how a connection has reached a server.
type Arrival struct {
	Local netip.AddrPort
	// IsTLS is set for an HTTPS listener. Unlike http.Request.TLS, it does not depend on forwarded headers.
	IsTLS bool
	// Sender is the other end of the connection. No header, not even a PROXY header, changes it.
	Sender netip.Addr
	// Trust is that of the last trusted proxy that is found by following a request back towards its client.
	Trust Trust

	server *Server
}

type arrivalKey struct{}

// ArrivalOf returns the arrival of the request with this context, or the zero value.
func ArrivalOf(ctx context.Context) Arrival {
	arrival, _ := ctx.Value(arrivalKey{}).(Arrival)
	return arrival
}

// IsProxy reports whether an address is that of a trusted proxy, which connects on behalf of others.
func (a Arrival) IsProxy(address netip.Addr) bool {
	return a.server != nil && a.server.trustOf(address) != Untrusted
}

func (s *Server) connContext(ctx context.Context, conn net.Conn) context.Context {
	local, _ := netip.ParseAddrPort(conn.LocalAddr().String()) // it is a TCP address
	arrival := Arrival{Local: local, IsTLS: s.tls != nil, Sender: senderOf(conn), server: s}
	return context.WithValue(withSocket(ctx, conn), arrivalKey{}, arrival)
}

// senderOf returns the remote address of the socket below a connection.
func senderOf(conn net.Conn) netip.Addr {
	switch c := conn.(type) {
	case *framedConn:
		return senderOf(c.socket)
	case *tls.Conn:
		return senderOf(c.NetConn())
	case *proxiedConn:
		return senderOf(c.Conn)
	}
	return AddressOf(conn.RemoteAddr().String()).Unmap()
}

// passThrough offers a connection to Options.Passthrough. Unless isServed is set, the caller goes on with rewound, which
// still yields all of the client's bytes.
func (s *Server) passThrough(conn, socket net.Conn) (rewound net.Conn, isServed bool) {
	if s.options.Passthrough == nil {
		return conn, false
	}

	ctx := context.WithValue(s.connContext(context.Background(), conn), socketKey{}, socket)
	if !s.options.Passthrough.Shares(ArrivalOf(ctx).Local.Port()) {
		return conn, false
	}

	var hello bytes.Buffer
	_ = conn.SetReadDeadline(time.Now().Add(s.http.ReadHeaderTimeout)) // it fails only if the read does too
	serverName, err := readServerName(io.TeeReader(conn, &hello))
	if err != nil {
		return nil, true
	}

	_ = conn.SetReadDeadline(time.Time{})
	rewound = &proxiedConn{Conn: conn, reader: io.MultiReader(&hello, conn), client: conn.RemoteAddr()}
	return rewound, s.options.Passthrough.PassThrough(ctx, rewound, serverName)
}

var errHelloRead = errors.New("the ClientHello has been read")

// readServerName returns the name in a ClientHello (RFC 6066 section 3). It is "" for another protocol than TLS. The error is
// that of the reader, or io.EOF if the message is too long.
func readServerName(r io.Reader) (name string, err error) {
	conn := &muteConn{reader: io.LimitReader(r, helloBytesMax)}
	config := &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		name = hello.ServerName
		return nil, errHelloRead
	}}

	if err := tls.Server(conn, config).Handshake(); errors.Is(err, errHelloRead) {
		return name, nil
	}
	return "", conn.err
}

// muteConn lets crypto/tls parse a client's message without answering it.
type muteConn struct {
	net.Conn // nil; a handshake without a context only reads and writes
	reader   io.Reader
	err      error // of the last read
}

func (c *muteConn) Read(p []byte) (n int, err error) {
	n, c.err = c.reader.Read(p)
	return n, c.err
}

func (*muteConn) Write(p []byte) (int, error) { return len(p), nil }
