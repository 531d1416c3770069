// Package webcheck makes one HTTP request to a container, and reads only the response's header. runnerd checks the ports of a
// release with it, and `colloid update` the pages of a rehearsal.
package webcheck

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"time"

	"colloid.net/ipc/api"
)

const (
	// Timeout is how long a request waits for the response's header.
	Timeout = 30 * time.Second

	headerMax = 256 << 10
)

// Request is a GET that goes straight to an address.
type Request struct {
	Address netip.AddrPort
	// URL may be zero. Without a scheme, the request uses TLS if the port offers that. Without a host, it names the
	// certificate's first name, or else localhost.
	URL    url.URL
	Header http.Header
}

// Response is the result of a Request.
type Response struct {
	api.PortAnswer
	// URL is that of the request, with the scheme and the host that it has used.
	URL url.URL
	// Location is the absolute target of a redirect, or nil.
	Location *url.URL
}

// Get sends a request. It follows no redirect, and accepts any certificate, because the address already identifies the server.
func Get(ctx context.Context, q Request) Response {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()

	// Plain HTTP comes first, because most servers log a handshake as garbage. One that expects TLS answers 400 or hangs up.
	response := q.send(ctx, cmp.Or(q.URL.Scheme, "http"))
	mayNeedTLS := response.Status == http.StatusBadRequest || response.Status == api.StatusNotHTTP
	if q.URL.Scheme != "" || !mayNeedTLS {
		return response
	}

	if secure := q.send(ctx, "https"); secure.Status > api.StatusNotHTTP {
		return secure
	}
	return response
}

func (q Request) send(ctx context.Context, scheme string) Response {
	result := Response{Port: q.Address.Port(), Status: api.StatusSilent}
	socket, err := new(net.Dialer).DialContext(ctx, "tcp", q.Address.String())
	if err != nil {
		return result
	}
	defer socket.Close()
	defer context.AfterFunc(ctx, func() { socket.Close() })()

	q.URL.Scheme = scheme
	response, err := q.exchange(socket)
	switch {
	case err != nil && ctx.Err() != nil:
		return result
	case err != nil:
		result.Status = api.StatusNotHTTP
		return result
	}

	result.Status, result.URL = response.StatusCode, *response.Request.URL
	if result.Status/100 == 3 {
		result.Location, _ = response.Location() // without one, there is nothing to follow
	}
	return result
}

func (q Request) exchange(conn net.Conn) (*http.Response, error) {
	if q.URL.Scheme == "https" {
		secure := tls.Client(conn, &tls.Config{ServerName: q.URL.Hostname(), InsecureSkipVerify: true})
		if err := secure.Handshake(); err != nil {
			return nil, err
		}
		conn = secure
		q.URL.Host = cmp.Or(q.URL.Host, firstName(secure.ConnectionState()))
	}

	q.URL.Host = cmp.Or(q.URL.Host, "localhost")
	request := &http.Request{Method: http.MethodGet, URL: &q.URL, Close: true, Header: http.Header{"User-Agent": {"colloid-check"}}}
	maps.Copy(request.Header, q.Header)
	if err := request.Write(conn); err != nil {
		return nil, err
	}

	reader := bufio.NewReader(io.LimitReader(conn, headerMax))
	for {
		response, err := http.ReadResponse(reader, request)
		switch {
		case err != nil:
			return nil, err
		case response.StatusCode < 100:
			return nil, errors.New("the status is invalid")
		case response.StatusCode >= 200: // early hints precede the response
			return response, nil
		}
	}
}

// firstName returns a host name that the server's certificate covers, or "".
func firstName(state tls.ConnectionState) string {
	if len(state.PeerCertificates) == 0 || len(state.PeerCertificates[0].DNSNames) == 0 {
		return ""
	}
	return strings.Replace(state.PeerCertificates[0].DNSNames[0], "*", "www", 1)
}
