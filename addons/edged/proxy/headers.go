package proxy

import (
	"maps"
	"net"
	"net/http/httputil"
	"slices"
	"strings"
	"unicode"

	"colloid.net/addons/edged/server"
)

// setProxyHeaders removes the headers that the visitor may not set, and describes the client.
func (r *route) setProxyHeaders(request *httputil.ProxyRequest) {
	identity := *r.identity.Load()
	trust := server.ArrivalOf(request.In.Context()).Trust
	isForged := func(name string, _ []string) bool {
		folded := foldHeader(name)
		if isEdgeHeader(folded) || slices.Contains(identity, folded) {
			return true
		}

		// A proxy in front replaces only the usual spelling of its headers.
		needed := trustNeededFor(folded)
		return needed != server.Untrusted && (trust < needed || !strings.EqualFold(name, folded))
	}
	maps.DeleteFunc(request.Out.Header, isForged)
	maps.DeleteFunc(request.Out.Trailer, isForged)

	request.SetXForwarded()
	client, _, _ := net.SplitHostPort(request.In.RemoteAddr)
	request.Out.Header["X-Real-Ip"] = []string{client}
}

// isEdgeHeader reports whether applications commonly trust a header to come from their own proxy, and take the client, host,
// scheme or path from it.
func isEdgeHeader(folded string) bool {
	switch folded {
	case "x-real-ip", "x-client-ip", "client-ip", "true-client-ip", "x-cluster-client-ip", "forwarded-for", "x-original-forwarded-for",
		"x-host", "x-original-host", "x-http-host-override",
		"x-scheme", "x-url-scheme", "front-end-https",
		"x-original-url", "x-original-uri", "x-rewrite-url", "x-replaced-path", "x-script-name", "script-name",
		"proxy":
		return true
	}

	return strings.HasPrefix(folded, "x-forwarded")
}

// providerHeaders are prefixes of the headers in which CDNs and load balancers other than Cloudflare's describe their visitor.
var providerHeaders = []string{
	"fastly-client-", "fly-client-", "cloudfront-", "x-amzn-oidc-", "x-goog-authenticated-", "x-appengine-", "x-azure-clientip",
	"x-azure-socketip", "x-ms-client-principal", "x-envoy-external-", "do-connecting-", "tailscale-user-",
}

// trustNeededFor returns the kind of proxy through which a request must have come for a header to be true.
func trustNeededFor(folded string) server.Trust {
	hasPrefix := func(prefix string) bool { return strings.HasPrefix(folded, prefix) }
	switch {
	case folded == "cf-access-jwt-assertion": // it is signed
		return server.Untrusted
	case hasPrefix("cf-"):
		return server.Outermost
	case slices.ContainsFunc(providerHeaders, hasPrefix):
		return server.Balancer
	}

	return server.Untrusted
}

// foldHeader returns one name for all spellings of a header that CGI servers and PHP do not distinguish.
func foldHeader(name string) string {
	return strings.Map(func(c rune) rune {
		if unicode.IsLetter(c) || unicode.IsDigit(c) {
			return unicode.ToLower(c)
		}
		return '-'
	}, name)
}
