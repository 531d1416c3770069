package proxy

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"

	"github.com/pires/go-proxyproto"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// ownProxyOn returns the route of an own proxy that shares the port of a listener.
func ownProxyOn(listener string, instances ...api.RouteEndpoint) api.Route {
	route := site(api.ProxyHost(netip.MustParseAddrPort(listener).Port()), instances...)
	route.Kind = api.RouteProxy
	return route
}

// startOwnProxy starts a TLS server that answers with its client's address.
func startOwnProxy(t *testing.T, proxyProtocol bool) api.RouteEndpoint {
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, "own ", r.RemoteAddr) }))
	if proxyProtocol {
		s.Listener = &proxyproto.Listener{Listener: s.Listener}
	}
	s.StartTLS()
	t.Cleanup(s.Close)

	e := ready(s.Listener.Addr().String())
	e.ProxyProtocol = proxyProtocol
	return e
}

// getSecurely returns the raw response, in which the client's own address is replaced with the word "client".
func (e edge) getSecurely(serverName, host string) string {
	conn, err := tls.Dial("tcp", e.secure, &tls.Config{ServerName: serverName, InsecureSkipVerify: true})
	if err != nil {
		return err.Error()
	}
	defer conn.Close()

	fmt.Fprintf(conn, "GET / HTTP/1.0\r\nHost: %s\r\n\r\n", host)
	response, _ := io.ReadAll(conn)
	return strings.ReplaceAll(string(response), conn.LocalAddr().String(), "client")
}

func TestOwnProxyGetsOnlyTheHostsWithoutRoutes(t *testing.T) {
	t.Parallel()
	e, app := startEdge(t), answering(t, "app")
	e.set(routeTo("a.test", "", app), routeTo("b.test", "/api", app), routeTo("*.wild.test", "", app),
		ownProxyOn(e.plain, ready(answering(t, "own"))), ownProxyOn(e.secure, startOwnProxy(t, false)))

	// A load balancer sends the requests of several hosts over one connection.
	conn := must(net.Dial("tcp", e.plain))
	defer conn.Close()
	responses := bufio.NewReader(conn)

	for host, want := range map[string]string{
		"A.test": "app", "b.test": "no route", "x.wild.test": "app", "other.test": "own ", "x.y.wild.test": "own ", "127.0.0.1": "own ",
	} {
		fmt.Fprintf(conn, "GET / HTTP/1.1\r\nHost: %s\r\n\r\n", host)
		plain := string(must(io.ReadAll(must(http.ReadResponse(responses, nil)).Body)))
		if secure := e.getSecurely(host, host); !strings.Contains(plain, want) || !strings.Contains(secure, want) {
			t.Errorf("%s: got %q and %q, want %q", host, plain, secure, want)
		}
	}

	if got := e.getSecurely("a.test", "other.test"); !strings.Contains(got, " 421 ") {
		t.Errorf("on a connection of the edge: %q", got)
	}
}

func TestConnectionsWaitForTheOwnProxy(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	e := startEdge(t)
	moving := ownProxyOn(e.secure, ready(closedPort))
	e.set(moving)

	response := make(chan string)
	go func() { response <- e.getSecurely("other.test", "other.test") }()
	e.awaitHeld(t, moving.Name(), 1)

	impatient := must(net.Dial("tcp", e.secure))
	io.WriteString(impatient, "SSH-2.0-client\r\n")
	e.awaitHeld(t, moving.Name(), 2)
	impatient.Close()
	e.awaitHeld(t, moving.Name(), 1)

	e.set(ownProxyOn(e.secure, startOwnProxy(t, true)))
	if got := <-response; !strings.HasSuffix(got, "own client") {
		t.Errorf("got %q", got)
	}
}

func TestContainerDoesNotLookLikeTheLAN(t *testing.T) {
	r := &route{proxy: New()}
	r.proxy.Containers.Load().Neighbours = []netip.Prefix{netip.MustParsePrefix("10.100.0.0/24")}
	for client, want := range map[string]string{"10.64.1.2:1": "198.19.255.1:1", "10.100.0.2:1": "10.100.0.2:1", "192.168.1.2:1": "192.168.1.2:1"} {
		if got := r.visitorOf(&http.Request{RemoteAddr: client}).source.String(); got != want {
			t.Errorf("%s appears as %s, want %s", client, got, want)
		}
	}
}

func TestOwnProxyGetsOnlyTheClientsOfItsFamily(t *testing.T) {
	t.Parallel()
	e := startEdge(t)
	route := ownProxyOn(e.secure, startOwnProxy(t, false))
	for families, isServed := range map[workload.Families]bool{workload.IPv4: true, workload.IPv6: false} {
		route.Families = uint8(families)
		e.set(route)
		if got := e.getSecurely("other.test", "other.test"); strings.Contains(got, "own ") != isServed {
			t.Errorf("with the families %d, an IPv4 client got %q", families, got)
		}
	}
}
