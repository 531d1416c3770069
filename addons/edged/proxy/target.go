package proxy

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// The edge selects a route by a request's host and path, but the application parses both again. The functions in this file
// ensure that the application cannot find another route's page in them.

// hostPattern matches a name or an address, and an optional port. Applications split X-Forwarded-Host at commas.
var hostPattern = regexp.MustCompile(`^([\w.-]*|\[[[:xdigit:]:.]+\])(?::(\d*))?$`)

// normalizeTarget gives a request the host and path with which it is both routed and forwarded. It reports whether they are valid.
func normalizeTarget(r *http.Request) bool {
	r.URL.RawPath = repairEscapes(r.URL.RawPath)
	mergeLeadingSlashes(r.URL)

	parts := hostPattern.FindStringSubmatch(r.Host)
	if parts == nil {
		return false
	}

	// An application with several sites would serve its default site for a spelling that it does not know.
	host := strings.ToLower(strings.TrimRight(parts[1], "."))
	if parts[2] != "" {
		port, err := strconv.ParseUint(parts[2], 10, 16)
		if err != nil {
			return false
		}
		host += ":" + strconv.FormatUint(port, 10)
	}
	r.Host = host

	// HTTP/2 can carry a space, which would end the target in the application's request line.
	r.URL.RawQuery = strings.ReplaceAll(r.URL.RawQuery, " ", "%20")

	return r.Method != http.MethodConnect && strings.HasPrefix(r.URL.Path, "/") && !hasParentSegment(r.URL.Path)
}

// repairEscapes escapes the bytes for which net/url would discard a raw path, and so turn %2F into a slash.
func repairEscapes(raw string) string {
	var repaired []byte
	for _, c := range []byte(raw) {
		if c <= ' ' || c > '~' || strings.IndexByte("\"#<>\\^`{|}", c) >= 0 {
			repaired = fmt.Appendf(repaired, "%%%02X", c)
		} else {
			repaired = append(repaired, c)
		}
	}

	return string(repaired)
}

// mergeLeadingSlashes keeps a URL parser from reading //x/admin as the path /admin of the host x (RFC 3986 section 4.2).
func mergeLeadingSlashes(u *url.URL) {
	if strings.HasPrefix(u.Path, "//") {
		u.RawPath = "/" + strings.TrimLeft(u.EscapedPath(), "/")
		u.Path = unescape(u.RawPath)
	}
}

// hasParentSegment reports whether a decoded path has "..", with which it could leave its route.
func hasParentSegment(decoded string) bool {
	for segment := range strings.FieldsFuncSeq(decoded, func(c rune) bool { return c == '/' || c == '\\' }) {
		if name, _, _ := strings.Cut(segment, ";"); name == ".." {
			return true
		}
	}
	return false
}

// readings returns the distinct clean paths that lenient servers see in a URL.
func readings(u *url.URL) []string {
	paths := []string{
		path.Clean(u.Path),
		lenientPath(u.Path),
		lenientPath(unescape(withoutParameters(u.EscapedPath()))), // servlet containers decode last
		lenientPath(parseAgain(u.Path)),
	}

	slices.Sort(paths)
	return slices.Compact(paths)
}

// lenientPath returns a decoded path without the backslashes, parameters, spaces, dots and empty segments that some servers ignore.
func lenientPath(decoded string) string {
	segments := strings.Split(withoutParameters(strings.ReplaceAll(decoded, `\`, "/")), "/")
	for i := range segments {
		segments[i] = strings.TrimSpace(segments[i])
	}
	return path.Clean("/" + strings.Join(segments, "/"))
}

// withoutParameters removes everything from the first semicolon of each segment (RFC 3986 section 3.3).
func withoutParameters(p string) string {
	segments := strings.Split(p, "/")
	for i := range segments {
		segments[i], _, _ = strings.Cut(segments[i], ";")
	}
	return strings.Join(segments, "/")
}

// urlCleaner makes the replacements of the WHATWG URL parser.
var urlCleaner = strings.NewReplacer("\t", "", "\n", "", "\r", "", `\`, "/")

// parseAgain takes a decoded path for a URL, as an application does behind a proxy that decodes paths. It returns that URL's
// decoded path.
func parseAgain(decoded string) string {
	if end := strings.IndexAny(decoded, "?#\x00"); end >= 0 {
		decoded = decoded[:end]
	}

	decoded = urlCleaner.Replace(decoded)
	if strings.HasPrefix(decoded, "//") {
		_, decoded, _ = strings.Cut(strings.TrimLeft(decoded, "/"), "/")
	}
	return unescape(decoded)
}

// unescape is like url.PathUnescape, but leaves a malformed escape as it is.
func unescape(escaped string) string {
	decoded := make([]byte, 0, len(escaped))
	for i := 0; i < len(escaped); i++ {
		c := escaped[i]
		if c == '%' && i+2 < len(escaped) {
			if value, err := strconv.ParseUint(escaped[i+1:i+3], 16, 8); err == nil {
				c = byte(value)
				i += 2
			}
		}
		decoded = append(decoded, c)
	}

	return string(decoded)
}

// foldCase also maps the letters to ASCII that only one of the two conversions does, such as the dotless i.
func foldCase(s string) string { return strings.ToLower(strings.ToUpper(s)) }

// isBelow reports whether a path begins with the whole segments of a route's path.
func isBelow(p, routePath string) bool {
	rest, hasPrefix := strings.CutPrefix(p, routePath)
	return hasPrefix && (rest == "" || rest[0] == '/')
}

// mayBePageOf is like isBelow, but also accepts an extension. Many applications serve /admin as /admin.php or /admin.json too.
func mayBePageOf(p, routePath string) bool {
	return isBelow(p, routePath) || strings.HasPrefix(p, routePath+".")
}

// sites holds the routes of the ingress lines by host name or wildcard, longest path first. It is immutable.
type sites map[string][]*route

func (t table) sites() *sites {
	s := sites{}
	for name, r := range t {
		if r.kind == "" {
			host := strings.TrimSuffix(name, r.path)
			s[host] = append(s[host], r)
		}
	}

	for _, routes := range s {
		slices.SortFunc(routes, func(a, b *route) int { return cmp.Or(len(b.path)-len(a.path), cmp.Compare(a.path, b.path)) })
	}
	return &s
}

// routesOf returns the routes that serve a host name, in order of precedence.
func (s sites) routesOf(host string) []*route {
	_, parent, _ := strings.Cut(host, ".")
	return slices.Concat(s[host], s["*."+parent])
}

// evadesGuard reports whether some server would take a URL for a page of another route than the one that it has matched, and
// that route has a guard which the matched one lacks.
func (s sites) evadesGuard(host string, u *url.URL, matched *route) bool {
	routes, applied := s.routesOf(host), matched.rules.Load()
	isStricter := func(r *route) bool { return r.rules.Load().hasGuardBeyond(applied) }
	if !slices.ContainsFunc(routes, isStricter) {
		return false
	}

	paths := readings(u)
	if applied.strip {
		stripped := *u
		stripPath(&stripped, matched.path)
		for _, rest := range readings(&stripped) {
			paths = append(paths, matched.path+rest)
		}
	}

	// A server may be lenient in only some ways. It can therefore arrive at any route between that of a lenient reading, and
	// that of the path as it is spelled.
	spelled := u.EscapedPath()
	for _, reading := range paths {
		reading = foldCase(reading)
		for _, r := range routes {
			differsOnlyInCase := r != matched && strings.EqualFold(r.name, matched.name) // so the application must tell them apart
			if differsOnlyInCase || !mayBePageOf(reading, strings.ToLower(r.path)) {
				continue
			}
			if isStricter(r) {
				return true
			}
			if isBelow(spelled, repairEscapes(r.path)) {
				break
			}
		}
	}

	return false
}
