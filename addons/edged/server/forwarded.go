package server

import (
	"bufio"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/pires/go-proxyproto"
)

// isTrusted reports whether an address belongs to a load balancer or CDN in front of the edge.
func (s *Server) isTrusted(address netip.Addr) bool {
	return s.options.IsTrustedProxy != nil && s.options.IsTrustedProxy(address.Unmap().WithZone(""))
}

func addressOf(remote string) netip.Addr {
	address, _ := netip.ParseAddrPort(remote)
	return address.Addr()
}

// proxiedConn is a connection whose PROXY header has been read.
type proxiedConn struct {
	net.Conn
	reader *bufio.Reader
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

	proxied := &proxiedConn{Conn: conn, reader: bufio.NewReader(conn), client: conn.RemoteAddr()}
	header, err := proxyproto.Read(proxied.reader)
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
	client := addressOf(r.RemoteAddr)
	if !s.isTrusted(client) {
		return r
	}

	r = r.WithContext(r.Context())

	// Each proxy appends its own peer. Everything before the last untrusted entry is what the client has claimed.
	for _, hop := range slices.Backward(listOf(r.Header, "X-Forwarded-For")) {
		address, err := netip.ParseAddr(hop)
		if err != nil {
			address = addressOf(hop) // some proxies add the port
		}
		if !address.IsValid() || !s.isTrusted(client) {
			break
		}

		client = address.Unmap().WithZone("")
		r.RemoteAddr = netip.AddrPortFrom(client, 0).String()
	}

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
