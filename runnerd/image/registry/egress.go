package registry

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"sync"
	"syscall"
	"time"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload/syntax"
)

// egressFilter is the HTTP transport that enforces the rules in the package comment. It records its first refusal,
// because the registry library sometimes drops errors.
type egressFilter struct {
	hosts   map[string]Host
	secrets map[string]bool // hosts that may see credentials of the registry
	who     string          // the registry, for messages
	// One transport uses the system's CAs, and there is one for each host with a custom CA.
	common   *http.Transport
	specific map[string]*http.Transport

	mutex   sync.Mutex
	refused error
	pinged  error // error from the last plain HTTP ping of the registry
}

// refusal is a permanent error.
type refusal struct{ error }

func (r refusal) Unwrap() error { return r.error }

func refuse(format string, arguments ...any) error { return refusal{fmt.Errorf(format, arguments...)} }

// privateAddress wraps the refusal of an address that is not public.
type privateAddress struct{ error }

func (p privateAddress) Unwrap() error { return p.error }

const redirectsMax = 5

func newEgressFilter(job *Job, who string) (*egressFilter, error) {
	g := &egressFilter{hosts: map[string]Host{}, secrets: map[string]bool{}, who: who, specific: map[string]*http.Transport{}}
	g.common = g.transport(nil, job.Timing.Stall)
	for _, host := range job.Hosts {
		name := hostName(host.Name)
		g.hosts[name] = host
		if len(host.CA) == 0 {
			continue
		}

		pool := x509.NewCertPool()
		if !pool.AppendCertsFromPEM(host.CA) {
			return nil, refuse("%s: the ca file in the host policy contains no certificate", host.Name)
		}

		g.specific[name] = g.transport(&tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12}, job.Timing.Stall)
	}

	if job.Credentials != nil {
		g.secrets[who] = true
		for _, host := range job.Credentials.TokenHosts {
			g.secrets[hostName(host)] = true
		}
	}

	return g, nil
}

func (g *egressFilter) transport(config *tls.Config, stall time.Duration) *http.Transport {
	return &http.Transport{
		Proxy: nil, DialContext: g.dial, TLSClientConfig: config, ForceAttemptHTTP2: true,
		TLSHandshakeTimeout: stall, ResponseHeaderTimeout: stall, IdleConnTimeout: stall, ExpectContinueTimeout: stall,
		DisableCompression: true, MaxIdleConns: 4, MaxConnsPerHost: 4, MaxResponseHeaderBytes: 64 << 10,
	}
}

// RoundTrip checks and sends a request, including redirects and token requests.
func (g *egressFilter) RoundTrip(request *http.Request) (*http.Response, error) {
	name := hostName(request.URL.Host)
	if followed(request) > redirectsMax { // the library follows redirects unconditionally
		return nil, g.note(refuse("%s redirects more than %d times", g.who, redirectsMax))
	}
	if name == g.who && g.hosts[name].HTTP && first(request).URL.Path == pingPath {
		return g.pingPlain(request)
	}

	plainPing := request.URL.Scheme == "http" && request.URL.Path == pingPath
	if name == g.who && plainPing && !g.hosts[name].HTTP {
		// The library falls back to plain HTTP for local-looking addresses. Reject that without hiding the HTTPS error.
		return nil, fmt.Errorf("plain HTTP requires `%s`", allowCommand(name, "http"))
	}
	if err := g.check(request.URL, name); err != nil {
		return nil, g.note(err)
	}
	if user, _, basic := request.BasicAuth(); basic && !g.secrets[name] {
		return nil, g.note(refuse("%s asks for the credentials of user %q to be sent to %s: if that is its token "+
			"server, add token_host %s to the credentials file", g.who, user, name, name))
	}

	if transport := g.specific[name]; transport != nil {
		return transport.RoundTrip(request)
	}

	return g.common.RoundTrip(request)
}

// pingPath is the endpoint that returns a registry's authentication challenge.
const pingPath = "/v2/"

// first returns the original request of a redirect chain.
func first(request *http.Request) *http.Request {
	for request.Response != nil && request.Response.Request != nil {
		request = request.Response.Request
	}
	return request
}

func followed(request *http.Request) (times int) {
	for ; request.Response != nil && request.Response.Request != nil; request = request.Response.Request {
		times++
	}
	return times
}

// pingPlain rewrites the library's HTTPS ping to plain HTTP for registries that policy marks as http. The library
// learns the scheme from the response. A failure is cached, because the library repeats the ping for local-looking
// addresses.
func (g *egressFilter) pingPlain(request *http.Request) (*http.Response, error) {
	g.mutex.Lock()
	failed := g.pinged
	g.pinged = nil
	g.mutex.Unlock()
	if request.URL.Scheme == "http" && failed != nil {
		return nil, failed
	}

	plain := request.Clone(request.Context())
	plain.URL.Scheme = "http"
	response, err := g.common.RoundTrip(plain)
	if err != nil && request.URL.Scheme == "https" {
		g.mutex.Lock()
		g.pinged = err
		g.mutex.Unlock()
	}

	return response, err
}

// check validates a URL without resolving it.
func (g *egressFilter) check(target *url.URL, name string) error {
	rule := g.hosts[name]
	switch {
	case target.User != nil:
		return refuse("%s refers to a URL with a password in it", g.who)
	case target.Scheme == "http" && !rule.HTTP:
		return refuse("%s uses plain HTTP, which is insecure: use HTTPS, or run "+
			"`%s`", name, allowCommand(name, "http"))
	case target.Scheme != "http" && target.Scheme != "https":
		return refuse("%s refers to a URL with the unsupported scheme %.20q", g.who, target.Scheme)
	}

	return nil
}

// note keeps the first refusal.
func (g *egressFilter) note(err error) error {
	g.mutex.Lock()
	defer g.mutex.Unlock()
	if g.refused == nil {
		g.refused = err
	}
	return err
}

// explain returns the recorded refusal, if any, instead of err.
func (g *egressFilter) explain(err error) error {
	if err == nil {
		return nil
	}

	g.mutex.Lock()
	defer g.mutex.Unlock()

	if g.refused != nil {
		return g.refused // without the library's wrapping
	}

	return err
}

// dial checks each resolved address as it connects, which prevents DNS rebinding.
func (g *egressFilter) dial(ctx context.Context, network, address string) (net.Conn, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}

	rule, listed := g.hosts[hostName(address)]
	if !listed {
		rule = g.hosts[hostName(host)] // the port is that of the scheme
		if port != "443" && port != "80" {
			rule = Host{}
		}
	}

	dialer := net.Dialer{Timeout: 15 * time.Second, ControlContext: func(_ context.Context, _, resolved string, _ syscall.RawConn) error {
		pair, err := netip.ParseAddrPort(resolved)
		if err != nil {
			return err
		}
		if !public(pair.Addr()) && !rule.Private {
			return g.note(privateAddress{refuse("%s has the address %s, which is not public: allow it with "+
				"`%s`", host, pair.Addr(), allowCommand(hostName(address), "private"))})
		}

		return nil
	}}

	dialer.SetMultipathTCP(false)
	return dialer.DialContext(ctx, network, address)
}

// redirect checks a redirect. RoundTrip then checks the new request.
func (g *egressFilter) redirect(request *http.Request, via []*http.Request) error {
	if len(via) > redirectsMax {
		return refuse("%s redirects more than %d times", g.who, redirectsMax)
	}
	if via[0].URL.Scheme == "https" && request.URL.Scheme != "https" {
		return g.note(refuse("%s redirects from HTTPS to %s", g.who, request.URL.Scheme))
	}
	return nil
}

// allowCommand returns the command that sets an option for a registry, whose name may come from a redirect.
func allowCommand(registry, option string) string {
	return cmdline.Format("colloid cluster policy add runnerd %s", "registry "+syntax.Quote(registry)+" { "+option+" true }")
}
