package server

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/pires/go-proxyproto"

	"colloid.net/ipc/clusternet"
)

// Trust tells whether a sender is a proxy in front of the edge, which may state its client's address.
type Trust uint8

// Values of Trust.
const (
	Untrusted Trust = iota
	// Balancer is a proxy whose client may be another trusted proxy.
	Balancer
	// Outermost is a CDN or its tunnel. Its client is the visitor, whatever the address: anyone can run programs at a CDN.
	Outermost
)

func (s *Server) trustOf(address netip.Addr) Trust {
	if s.options.TrustOf == nil {
		return Untrusted
	}
	return s.options.TrustOf(address.Unmap().WithZone(""))
}

// AddressOf returns the IP address of a remote address in the form of http.Request.RemoteAddr.
func AddressOf(remote string) netip.Addr {
	address, _ := netip.ParseAddrPort(remote)
	return address.Addr()
}

// proxiedConn is a connection whose start has been inspected.
type proxiedConn struct {
	net.Conn
	reader io.Reader
	client net.Addr
}

func (c *proxiedConn) Read(p []byte) (int, error) { return c.reader.Read(p) }
func (c *proxiedConn) RemoteAddr() net.Addr       { return c.client }
func (c *proxiedConn) CloseWrite() error          { return closeWrite(c.Conn) }

// readProxyHeader consumes the PROXY header (version 1 or 2) that a trusted proxy must send. If the header were optional,
// a client could supply its own through a proxy that sends none.
func readProxyHeader(conn net.Conn, timeout time.Duration) (net.Conn, error) {
	if err := conn.SetReadDeadline(time.Now().Add(timeout)); err != nil {
		return nil, err
	}

	reader := bufio.NewReader(conn)
	proxied := &proxiedConn{Conn: conn, reader: reader, client: conn.RemoteAddr()}
	header, err := proxyproto.Read(reader)
	if err != nil {
		return nil, fmt.Errorf("read the PROXY header from %s: %w", conn.RemoteAddr(), err)
	}

	// A health check has the command LOCAL, and no client.
	if client, isTCP := header.SourceAddr.(*net.TCPAddr); isTCP && header.Command.IsProxy() {
		proxied.client = client
	}

	return proxied, conn.SetReadDeadline(time.Time{})
}

// forwarded returns a request as the client sent it to the trusted proxies in front: with the client's address, and
// marked as secure if the client used HTTPS. A request from any other sender is returned as it is.
func (s *Server) forwarded(r *http.Request) *http.Request {
	trust := s.trustOf(AddressOf(r.RemoteAddr))
	if trust == Untrusted {
		return r
	}

	client, arrival := r.RemoteAddr, ArrivalOf(r.Context())
	arrival.Trust = trust

	// Each proxy appends its own peer. Everything before the last untrusted entry is what the client has claimed.
	for _, hop := range slices.Backward(listOf(r.Header, "X-Forwarded-For")) {
		address, err := netip.ParseAddr(hop)
		if err != nil {
			address = AddressOf(hop) // some proxies add the port
		}
		if !address.IsValid() || trust == Untrusted {
			break
		}

		// A CDN's visitors come from the Internet. Neither allow= nor the application may take one for a neighbour.
		if trust == Outermost && !clusternet.IsPublic(address) {
			address = clusternet.Outsider4
		}

		client = netip.AddrPortFrom(address.Unmap().WithZone(""), 0).String()
		if trust == Outermost {
			break
		}
		trust = s.trustOf(address)
		arrival.Trust = max(arrival.Trust, trust)
	}

	r = r.WithContext(context.WithValue(r.Context(), arrivalKey{}, arrival))
	r.RemoteAddr = client

	schemes := listOf(r.Header, "X-Forwarded-Proto")
	if r.TLS == nil && len(schemes) > 0 && strings.EqualFold(schemes[len(schemes)-1], "https") {
		r.TLS = handshaken
	}

	return r
}

// listOf returns the comma-separated elements of all lines of a header.
func listOf(header http.Header, name string) (list []string) {
	for _, line := range header.Values(name) {
		for element := range strings.SplitSeq(line, ",") {
			list = append(list, strings.TrimSpace(element))
		}
	}
	return list
}
