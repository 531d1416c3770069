package workload

import (
	"math"
	"slices"
	"strconv"
	"strings"
)

// ForwardAuth is the value of RuleForwardAuth: the service that decides whether a route admits a request.
type ForwardAuth struct {
	Workload string // name
	Port     uint16 // plain HTTP, inside the instance
	Path     string // begins with a slash, and may have a query
}

// ParseForwardAuth parses WORKLOAD:PORT/PATH.
func ParseForwardAuth(text string) (auth ForwardAuth, ok bool) {
	service, path, hasPath := strings.Cut(text, "/")
	name, digits, _ := strings.Cut(service, ":")
	port, isNumber := number(digits, math.MaxUint16)

	auth = ForwardAuth{Workload: name, Port: uint16(port), Path: "/" + path}
	hasPort := isNumber && port != 0
	return auth, ValidName(name) && hasPort && hasPath && isProbePath(auth.Path)
}

// Service returns WORKLOAD:PORT.
func (a ForwardAuth) Service() string { return a.Workload + ":" + strconv.Itoa(int(a.Port)) }

// Rule returns the value of one of the route's rules, or "".
func (i Ingress) Rule(name string) string {
	if at := slices.IndexFunc(i.Rules, func(r RouteRule) bool { return r.Name == name }); at >= 0 {
		return i.Rules[at].Value
	}
	return ""
}

// AuthServices returns the values of RuleForwardAuth in the workload's routes.
func (s *Spec) AuthServices() (list []ForwardAuth) {
	for _, route := range s.Ingress {
		if auth, ok := ParseForwardAuth(route.Rule(RuleForwardAuth)); ok {
			list = append(list, auth)
		}
	}
	return list
}

// IdentityHeaders returns the headers that any of the workload's routes lists in RuleAuthHeaders. The application trusts
// them whichever route a request has taken.
func (s *Spec) IdentityHeaders() (names []string) {
	for _, route := range s.Ingress {
		if list := route.Rule(RuleAuthHeaders); list != "" {
			names = append(names, strings.Split(list, ",")...)
		}
	}

	slices.Sort(names)
	return slices.Compact(names)
}

// DeclaresPort reports whether a port line or a route names a TCP port of the instances. Edges can reach only such ports.
func (s *Spec) DeclaresPort(number uint16) bool {
	isDeclared := func(p Port) bool { return p.Protocol == TCP && p.Container == number }
	isRouted := func(route Ingress) bool { return route.Port == number }
	return slices.ContainsFunc(s.EachPort(), isDeclared) || slices.ContainsFunc(s.Ingress, isRouted)
}

func isIdentityHeaderList(list string) bool {
	for name := range strings.SplitSeq(strings.ToLower(list), ",") {
		isReserved := name == "host" || name == "cookie" || slices.Contains(framingHeaders, name)
		if isReserved || !headerName().MatchString(name) {
			return false
		}
	}
	return true
}
