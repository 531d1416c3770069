package proxy

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"html"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync"

	"colloid.net/addons/edged/server"
	"colloid.net/internal/workload"
	"colloid.net/ipc/clusternet"
)

// rules are a route's options, parsed. They are immutable, except for the cache of credentials.
type rules struct {
	source      map[string]string
	invalid     bool // this edge does not understand one of them
	redirect    string
	strip       bool
	allowed     *workload.AllowList   // nil allows all
	users       map[string]string     // bcrypt hashes by name
	forwardAuth *workload.ForwardAuth // or nil
	authHeaders []string              // canonical names
	affinity    bool
	maintenance string
	headers     map[string]string // by canonical name

	verified sync.Map // the digests of the credentials that were right, by user
	logins   *logins  // nil without users
}

func parseRules(source map[string]string) *rules {
	r := &rules{source: source, users: map[string]string{}, headers: map[string]string{}}
	for name, value := range source {
		// Ignoring a rule could open a route that should be closed.
		if (workload.RouteRule{Name: name, Value: value}).Check() != nil {
			r.invalid = true
			continue
		}

		switch name {
		case workload.RuleRedirect:
			r.redirect = strings.TrimSuffix(value, "/")
		case workload.RuleStrip:
			r.strip = value == "true"
		case workload.RuleAllow:
			list, _ := workload.ParseAllowList(value)
			r.allowed = &list
		case workload.RuleAuth:
			for entry := range strings.SplitSeq(value, ",") {
				user, hash, _ := strings.Cut(entry, ":")
				r.users[user] = hash
			}
			r.logins = newLogins(r.users)
		case workload.RuleForwardAuth:
			auth, _ := workload.ParseForwardAuth(value)
			r.forwardAuth = &auth
		case workload.RuleAuthHeaders:
			for name := range strings.SplitSeq(value, ",") {
				r.authHeaders = append(r.authHeaders, http.CanonicalHeaderKey(name))
			}
		case workload.RuleAffinity:
			r.affinity = true
		case workload.RuleMaintenance:
			r.maintenance = value
		case workload.RuleProbe: // meshd puts it into the api.ProbeOrder
		default:
			r.headers[http.CanonicalHeaderKey(strings.TrimPrefix(name, workload.RuleHeader))] = value
		}
	}

	return r
}

const maintenancePage = `<!doctype html>
<meta charset="utf-8"><meta name="viewport" content="width=device-width">
<title>Maintenance</title>
<body style="font: 1.25rem system-ui; max-width: 36rem; margin: 20vh auto; padding: 0 1rem"><p>%s</p></body>
`

// refuse writes the response if the edge's own checks reject a request, and reports whether it did.
func (r *rules) refuse(w http.ResponseWriter, request *http.Request, containers *clusternet.Containers, senders []netip.Addr) bool {
	// A tunnel is recognized by its connection. RemoteAddr is the address that the tunnel or another proxy has stated.
	isAllowedSender := slices.Contains(senders, server.ArrivalOf(request.Context()).Sender)

	switch {
	case r.invalid:
		server.Unavailable(w, request, http.StatusServiceUnavailable, "this edge does not support an option of the route")
	case !isAllowedSender && !r.allows(request.RemoteAddr, containers):
		http.Error(w, "forbidden", http.StatusForbidden)
	case !r.authenticates(request):
		w.Header().Set("WWW-Authenticate", `Basic realm="restricted", charset="UTF-8"`)
		http.Error(w, "unauthorized", http.StatusUnauthorized)
	default:
		return false
	}

	return true
}

// answer writes the response if the edge serves an admitted request itself, and reports whether it did.
func (r *rules) answer(w http.ResponseWriter, request *http.Request, routePath string) bool {
	switch {
	case r.maintenance != "":
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		w.Header().Set("Cache-Control", "no-store")
		w.Header().Set("Retry-After", "300")
		w.WriteHeader(http.StatusServiceUnavailable)
		_, _ = fmt.Fprintf(w, maintenancePage, html.EscapeString(r.maintenance))
	case r.redirect != "":
		rest := *request.URL
		stripPath(&rest, routePath)
		suffix := rest.RequestURI()
		if request.URL.Path == routePath {
			suffix = strings.TrimPrefix(suffix, "/")
		}
		w.Header().Set("Location", r.redirect+suffix)
		w.WriteHeader(http.StatusPermanentRedirect)
	default:
		return false
	}

	return true
}

func (r *rules) allows(remote string, containers *clusternet.Containers) bool {
	if r.allowed == nil {
		return true
	}
	client, _ := netip.ParseAddrPort(remote)
	return containers.Admits(r.allowed.Prefixes, client.Addr().Unmap())
}

// stripPath removes as many segments from a URL's path as the route's path has. The route has matched the clean path, so
// the segments may be escaped, or have empty ones and dots between them.
func stripPath(u *url.URL, routePath string) {
	rest := strings.ReplaceAll(strings.ReplaceAll(u.EscapedPath(), "%2F", "/%2F"), "%2f", "/%2f")
	for left := strings.Count(routePath, "/"); left > 0 && rest != ""; {
		var segment string
		segment, rest, _ = strings.Cut(rest[1:], "/")
		if rest != "" {
			rest = "/" + rest
		}
		if name, _ := url.PathUnescape(segment); strings.Trim(name, "/") != "" && strings.Trim(name, "/") != "." {
			left--
		}
	}

	rest = strings.ReplaceAll(strings.ReplaceAll(rest, "/%2F", "%2F"), "/%2f", "%2f")
	if !strings.HasPrefix(rest, "/") {
		rest = "/" + rest
	}

	u.Path, _ = url.PathUnescape(rest)
	u.RawPath = rest
	mergeLeadingSlashes(u)
}

// setHeaders applies the rules to the header of a response.
func (r *rules) setHeaders(header http.Header) {
	for name, value := range r.headers {
		if value == "" {
			delete(header, name)
		} else {
			header[name] = []string{value}
		}
	}
}

// affinityCookie has the tag of the endpoint that has served the client. Each route's cookie has the route's path.
const affinityCookie = "colloid-affinity"

// tagOf returns an opaque name of an endpoint, which is the same on every edge.
func tagOf(id string) string {
	digest := sha256.Sum256([]byte(id))
	return hex.EncodeToString(digest[:8])
}

// hasAffinity reports whether a request has the cookie of an endpoint.
func hasAffinity(request *http.Request, e *endpoint) bool {
	tag := tagOf(e.id)
	return slices.ContainsFunc(request.CookiesNamed(affinityCookie), func(c *http.Cookie) bool { return c.Value == tag })
}

// preferred returns the routing endpoint that a request's cookie names, or nil.
func (r *route) preferred(request *http.Request) *endpoint {
	if !r.rules.Load().affinity {
		return nil
	}

	for _, e := range *r.endpoints.Load() {
		if e.rank.Load() <= unprobed && e.address != "" && hasAffinity(request, e) {
			return e
		}
	}

	return nil
}

// setAffinity ties a client to the endpoint that has answered it.
func (r *route) setAffinity(request *http.Request, response *http.Response, e *endpoint) {
	if !r.rules.Load().affinity || hasAffinity(request, e) {
		return
	}

	cookie := http.Cookie{
		Name: affinityCookie, Value: tagOf(e.id), Path: r.path, HttpOnly: true, Secure: r.secure.Load(), SameSite: http.SameSiteLaxMode,
	}
	if cookie.Path == "" {
		cookie.Path = "/"
	}

	response.Header.Add("Set-Cookie", cookie.String())
}
