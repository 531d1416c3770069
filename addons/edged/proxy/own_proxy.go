package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"syscall"
	"time"

	"github.com/pires/go-proxyproto"
	"golang.org/x/sys/unix"

	"colloid.net/addons/edged/server"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/clusternet"
)

// An own proxy is a workload that publishes the edge's ports. It gets the host names that have no route at all: on a TLS
// listener as whole connections, and otherwise request by request, because a load balancer may send several hosts' requests
// over one connection.

// closeWait is how long a client may keep its side of a connection open after the own proxy has closed the other.
const closeWait = 10 * time.Second

// ownProxy returns the own proxy's route if it serves a host on the listener of a request's context, and otherwise nil.
func (p *Proxy) ownProxy(ctx context.Context, host string) *route {
	if len(p.sites.Load().routesOf(host)) > 0 {
		return nil
	}

	local := server.ArrivalOf(ctx).Local
	r := (*p.table.Load())[api.ProxyHost(local.Port())]
	if r == nil || !workload.Families(r.families.Load()).Includes(workload.FamilyOf(local.Addr())) {
		return nil
	}
	return r
}

// IsForOwnProxy reports whether an own proxy serves the host of a request.
func (p *Proxy) IsForOwnProxy(r *http.Request) bool {
	return p.ownProxy(r.Context(), Hostname(r.Host)) != nil
}

// Shares implements server.Passthrough.
func (p *Proxy) Shares(port uint16) bool { return (*p.table.Load())[api.ProxyHost(port)] != nil }

// PassThrough implements server.Passthrough.
func (p *Proxy) PassThrough(ctx context.Context, client net.Conn, serverName string) bool {
	r := p.ownProxy(ctx, Hostname(serverName))
	if r == nil {
		return false
	}

	backend, err := r.connect(ctx, client.RemoteAddr())
	if err != nil {
		slog.Debug("cannot pass a connection to the own proxy", "client", client.RemoteAddr(), "error", err)
		return true
	}

	splice(client, backend)
	return true
}

// connect opens a connection to an instance for a client, which waits in the lobby like a request that cannot be repeated.
func (r *route) connect(ctx context.Context, client net.Addr) (net.Conn, error) {
	request := &http.Request{RemoteAddr: client.String(), Body: http.NoBody} // with a body, the lobby checks that the client stays
	a := &attempt{route: r, request: request.WithContext(ctx), arrived: time.Now()}

	// The proxy may front many services, so the gap of one must not delay all connections. But a client that has to wait for the
	// proxy itself also waits for the services that move with it.
	a.ignoresGaps = a.pick() != nil
	for {
		e, err := a.choose()
		if err != nil {
			return nil, err
		}

		conn, err := e.dialFor(r.visitorOf(a.request))
		a.isSending.Store(false)
		if err == nil {
			return conn, nil
		}

		a.ignoresGaps = false
		if err := a.noteFailure(breakage{err: err}); err != nil {
			return nil, err
		}
	}
}

// splice copies both directions until they have ended, and closes backend.
func splice(client, backend net.Conn) {
	defer backend.Close()

	pass := func(to, from net.Conn) {
		_, err := io.CopyBuffer(to, from, make([]byte, 16<<10))
		half, canHalfClose := to.(interface{ CloseWrite() error })
		if err != nil || !canHalfClose || half.CloseWrite() != nil {
			to.Close()
			from.Close()
		}
	}

	sent := make(chan struct{})
	go func() {
		defer close(sent)
		pass(backend, client)
	}()

	pass(client, backend)
	select {
	case <-sent:
	case <-time.After(closeWait):
	}
}

// visitor has the two ends of a client's connection, as the own proxy should see them.
type visitor struct{ source, destination netip.AddrPort }

func (r *route) visitorOf(request *http.Request) visitor {
	arrival := server.ArrivalOf(request.Context())
	source, _ := netip.ParseAddrPort(request.RemoteAddr)
	address := source.Addr().Unmap().WithZone("")

	// A load balancer or a tunnel has a private address, but carries the traffic of the Internet.
	mayRelay := arrival.IsProxy(address) || r.proxy.Containers.Load().Contains(address)
	if mayRelay && !clusternet.IsPublic(address) {
		address = clusternet.Outsider4
	}

	// A PROXY header has one address family.
	local := arrival.Local.Addr().WithZone("")
	switch {
	case address.Is4() && !local.Is4():
		local = netip.IPv4Unspecified()
	case address.Is6() && !local.Is6():
		local = netip.IPv6Unspecified()
	}

	return visitor{netip.AddrPortFrom(address, source.Port()), netip.AddrPortFrom(local, arrival.Local.Port())}
}

// dialFor opens a connection to an own proxy that belongs to one visitor.
//
// The proxy's rules for its LAN would admit the edge's private address, so the connection of a public visitor comes from
// clusternet.Outsider4. So does each connection with a PROXY header, because no container can use that address to forge one.
func (e *endpoint) dialFor(v visitor) (net.Conn, error) {
	var dialer net.Dialer
	if e.proxyProtocol || clusternet.IsPublic(v.source.Addr()) {
		dialer.Control = markAsOutsider
	}

	conn, err := e.connectWith(dialer)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errDial, err)
	}
	if !e.proxyProtocol {
		return conn, nil
	}

	header := proxyproto.HeaderProxyFromAddrs(2, net.TCPAddrFromAddrPort(v.source), net.TCPAddrFromAddrPort(v.destination))
	if _, err := header.WriteTo(conn); err != nil {
		conn.Close()
		return nil, fmt.Errorf("%w: send the PROXY header: %w", errDial, err)
	}

	return conn, nil
}

func markAsOutsider(_, _ string, raw syscall.RawConn) error {
	var optionErr error
	err := raw.Control(func(fd uintptr) {
		optionErr = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_PRIORITY, clusternet.OutsiderPriority)
	})
	return errors.Join(err, optionErr)
}

// transportFor returns a transport like shared, whose connections serve one request of one visitor.
func (e *endpoint) transportFor(v visitor, shared *http.Transport) *http.Transport {
	own := e.newTransport(0)
	own.Protocols = shared.Protocols
	own.DisableKeepAlives = true
	own.DialContext = func(context.Context, string, string) (net.Conn, error) { return e.dialFor(v) }
	return own
}
