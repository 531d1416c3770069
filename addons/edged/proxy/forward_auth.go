package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httputil"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"colloid.net/addons/edged/server"
	"colloid.net/internal/workload"
)

// errAdmitted keeps the response with which a forward_auth service admits a request from reaching the visitor.
var errAdmitted = errors.New("the request is admitted")

// identityKey is the context key of the http.Header in which a forward_auth service has named the user.
type identityKey struct{}

// authorize asks the route's forward_auth service about a request. It returns the request with the user's identity, or
// answers the visitor and returns nil.
func (p *Proxy) authorize(w *recorder, r *http.Request, guarded *route) *http.Request {
	if w.rules.forwardAuth == nil {
		return r
	}

	// The service may match its rules against the text of the path, while the application takes //admin or /%61dmin for
	// /admin. Other applications tell those paths apart, so the service must admit each spelling.
	for _, uri := range spellings(r.URL) {
		r = p.ask(w, r, guarded, uri)
		if r == nil {
			return nil
		}
	}

	// The application must not get an upload whose sender has left while the service was away.
	if r.ContentLength != 0 {
		r.Body = server.UnlessAbandoned(r)
	}
	return r
}

// spellings returns the path and the query of a URL, and the same for each other path that a lenient server sees in it.
func spellings(u *url.URL) []string {
	uris := []string{u.RequestURI()}
	for _, path := range readings(u) {
		if path != "/" && strings.HasSuffix(u.Path, "/") {
			path += "/"
		}

		other := *u
		other.Path, other.RawPath = path, path
		if uri := other.RequestURI(); uri != uris[0] {
			uris = append(uris, uri)
		}
	}

	return uris
}

// ask is like authorize for one spelling of the request's URI.
func (p *Proxy) ask(w *recorder, r *http.Request, guarded *route, uri string) (admitted *http.Request) {
	auth := w.rules.forwardAuth
	refuse := func(_ http.ResponseWriter, _ *http.Request, err error) {
		switch {
		case errors.Is(err, errAdmitted):
		case r.Context().Err() != nil:
			fail(w, r, err)
		default:
			w.err = fmt.Errorf("forward_auth: %w", err)
			server.Unavailable(w, r, http.StatusServiceUnavailable, "the sign-in service does not answer")
		}
	}

	service := (*p.table.Load())[auth.Service()]
	if service == nil {
		refuse(w, r, errNoEndpoint)
		return nil
	}

	reverse := newReverseProxy(service)
	reverse.ErrorHandler = refuse
	reverse.Rewrite = func(request *httputil.ProxyRequest) { guarded.rewriteForAuth(request, auth, uri) }
	reverse.ModifyResponse = func(response *http.Response) error {
		if response.StatusCode/100 != 2 {
			return nil
		}

		identity := http.Header{}
		for _, name := range w.rules.authHeaders {
			identity[name] = response.Header[name]
		}

		w.cookies = append(w.cookies, response.Header["Set-Cookie"]...)
		admitted = r.WithContext(context.WithValue(r.Context(), identityKey{}, identity))

		// Reading a short body lets the connection be used again.
		_, _ = io.CopyN(io.Discard, response.Body, min(response.ContentLength, keptBodyMax))
		return errAdmitted
	}

	// The body stays unread for the application.
	question := r.WithContext(r.Context())
	question.Body, question.ContentLength = nil, 0
	question.TransferEncoding, question.Trailer = nil, nil
	p.forward(w, question, service, reverse)
	return admitted
}

// unaskedHeaders are prefixes of the headers that a forward_auth service does not get. They would make it answer about its own
// page, or let the visitor describe another request than the one that the application will get.
var unaskedHeaders = []string{"content-", "if-", "range", "expect", "upgrade", "connection", "x-original-"}

// rewriteForAuth turns a request for the route into the question that Traefik and Caddy would send to a forward_auth service.
func (r *route) rewriteForAuth(request *httputil.ProxyRequest, auth *workload.ForwardAuth, uri string) {
	// The service needs the visitor's credentials, even if it replaces them for the application.
	credentials := request.Out.Header["Authorization"]
	r.setProxyHeaders(request)
	request.Out.Header["Authorization"] = credentials

	maps.DeleteFunc(request.Out.Header, func(name string, _ []string) bool {
		name = foldHeader(name)
		return slices.ContainsFunc(unaskedHeaders, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
	})

	// The service picks its rules by the host, so the visitor must not choose a port. It needs the real one for its redirects.
	host := Hostname(request.In.Host)
	port := int(server.ArrivalOf(request.In.Context()).Local.Port())
	if port != 80 && port != 443 && request.In.Host == host+":"+strconv.Itoa(port) {
		host = request.In.Host
	}

	request.Out.Host = host
	request.Out.Header.Set("X-Forwarded-Host", host)
	request.Out.Header.Set("X-Forwarded-Method", request.In.Method)
	request.Out.Header.Set("X-Forwarded-Uri", uri)
	request.Out.Method = http.MethodGet
	request.Out.URL, _ = url.ParseRequestURI(auth.Path) // the rule has been checked
}

// probeAuth asks the route's forward_auth service about a probe. It returns why visitors get an error from it, or "".
func (r *route) probeAuth(visit *http.Request) (failure string) {
	auth := r.rules.Load().forwardAuth
	if auth == nil {
		return ""
	}

	subject := "the forward_auth service " + auth.Service()
	service := (*r.proxy.table.Load())[auth.Service()]
	if service == nil {
		return subject + " does not exist, or does not declare that port"
	}

	question := visit.Clone(visit.Context())
	r.rewriteForAuth(&httputil.ProxyRequest{In: visit, Out: question}, auth, visit.URL.RequestURI())
	response, err := service.RoundTrip(question)
	if err != nil {
		return subject + " does not answer"
	}
	response.Body.Close()

	// A probe has no credentials, so any refusal is right. But 404 means that the path is wrong, and nobody can sign in.
	if status := response.StatusCode; status == http.StatusNotFound || status >= http.StatusInternalServerError {
		return fmt.Sprintf("%s returns %d for %s", subject, status, auth.Path)
	}
	return ""
}
