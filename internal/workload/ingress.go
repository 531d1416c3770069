package workload

import (
	"math"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"colloid.net/internal/workload/syntax"
)

// Limits and defaults of the ingress key.
const (
	IngressMax                   = 128
	IngressTimeoutSecondsDefault = 300
	IngressTimeoutSecondsMax     = 3600
	IngressHoldSecondsDefault    = 60
	// IngressHoldSecondsMax is also how long a route may lack an instance before the edges stop expecting one.
	IngressHoldSecondsMax = 180
)

// A ready instance gets its stop signal only after its clients have withdrawn it, because it may cut their requests off.
const (
	// WithdrawalWait is how long an edge lets open requests finish, and the time given to clients that confirm nothing.
	WithdrawalWait = 250 * time.Millisecond
	// WithdrawalWaitUnsafe is how long an edge waits for the answer to a request that it could not send again, such as a
	// POST. Other visitors are held meanwhile, which is better than an error. The rest of WithdrawalMax is for its report.
	WithdrawalWaitUnsafe = 2 * time.Second
	// WithdrawalMax limits the wait for the confirmation of the edges.
	WithdrawalMax = 3 * time.Second
	// RequestsWait is how long an instance that an update has replaced stays for its open requests, before all that.
	RequestsWait = 30 * time.Second
	// DependantsWait is how long an instance keeps serving before all that, while services that depend on it are stopping.
	DependantsWait = 30 * time.Second
)

// TLSMode selects the source of a route's certificate.
type TLSMode uint8

// TLS modes.
const (
	TLSACME  TLSMode = iota
	TLSLocal         // the cluster's own CA
	TLSNone
	TLSCustom // a certificate that each edge's host policy names
)

var tlsModes = []string{"acme", "local", "none", "custom"}

func (m TLSMode) String() string { return tlsModes[min(m, TLSCustom)] }

// Ingress routes HTTP requests from the edges to the workload.
type Ingress struct {
	Host           string // lower case; a leading "*." matches one label
	Path           string // prefix of whole segments without a trailing slash; empty matches all
	Port           uint16 // port on which the instances listen
	TLS            TLSMode
	TimeoutSeconds uint16 // until the first byte of a response; 0 = IngressTimeoutSecondsDefault
	HoldSeconds    uint16 // how long a request waits for an instance; 0 = IngressHoldSecondsDefault
	Rules          []RouteRule
}

// Name returns the host and path, which are unique in a cluster.
func (i Ingress) Name() string { return i.Host + i.Path }

// MixesTLS reports whether two routes ask for different certificates for one host.
func (i Ingress) MixesTLS(other Ingress) bool {
	bothUseTLS := i.TLS != TLSNone && other.TLS != TLSNone
	return i.Host == other.Host && bothUseTLS && i.TLS != other.TLS
}

const ingressUsage = "HOST[/PATH] [port=PORT] [tls=acme|local|custom|none] [timeout=5m] [hold=60s] [OPTION=VALUE...]"

func readIngress(r *blockReader, s *syntax.Statement) {
	r.place(s)
	host, rest, _ := strings.Cut(s.Arguments[0].Text, "/")
	route := Ingress{Host: strings.ToLower(host), Path: strings.TrimSuffix("/"+rest, "/")}

	r.options(s.Arguments[1:], ingressUsage, func(name string, value syntax.Word) bool {
		switch name {
		case "port":
			route.Port = uint16(r.number(value, 1, math.MaxUint16, "a port from 1 to 65535"))
		case "tls":
			route.TLS = TLSMode(r.choice(value, tlsModes...))
		case "timeout":
			route.TimeoutSeconds = uint16(r.seconds(value, 1, IngressTimeoutSecondsMax))
		case "hold":
			route.HoldSeconds = uint16(r.seconds(value, 1, IngressHoldSecondsMax))
		default:
			route.Rules = append(route.Rules, RouteRule{Name: name, Value: value.Text})
			return isRuleName(name)
		}

		return true
	})

	r.spec.Ingress = append(r.spec.Ingress, route)
}

// RoutePorts returns the ports to which the edges pass requests, in ascending order.
func (s *Spec) RoutePorts() (ports []uint16) {
	for _, route := range s.Ingress {
		if !route.IsAnsweredByEdge() {
			ports = append(ports, route.Port)
		}
	}

	slices.Sort(ports)
	return slices.Compact(ports)
}

func (s *Spec) firstTCPPort() uint16 {
	if i := slices.IndexFunc(s.Ports, func(p Port) bool { return p.Protocol == TCP }); i >= 0 {
		return s.Ports[i].Container
	}
	return 0
}

// lacksPort reports whether a route needs a port line. Host policy must admit the ports of processes and modules, and a
// container needs a readiness check, or a rollout would stop the old instances before the new ones listen.
func (s *Spec) lacksPort(route Ingress) bool {
	if s.Runtime == RuntimeOCI {
		return s.Health.Kind == HealthDefault && s.firstTCPPort() == 0
	}
	return !slices.ContainsFunc(s.Ports, func(p Port) bool { return p.Protocol == TCP && p.Container == route.Port })
}

// completeIngress lets the port be written once, either in the route or in a port line.
func (s *Spec) completeIngress() {
	for i, route := range s.Ingress {
		if route.Port == 0 {
			s.Ingress[i].Port = s.firstTCPPort()
		} else if s.lacksPort(route) {
			s.Ports = append(s.Ports, Port{Container: route.Port})
		}
	}
}

func (i Ingress) words() []string {
	words := []string{i.Name(), "port=" + strconv.Itoa(int(i.Port)), "tls=" + i.TLS.String()}
	if i.TimeoutSeconds != 0 {
		words = append(words, "timeout="+strconv.Itoa(int(i.TimeoutSeconds))+"s")
	}
	if i.HoldSeconds != 0 {
		words = append(words, "hold="+strconv.Itoa(int(i.HoldSeconds))+"s")
	}
	for _, rule := range i.Rules {
		words = append(words, syntax.Quote(rule.Name+"="+rule.Value))
	}
	return words
}

// ValidIngressHost reports whether a route may have a host, such as "example.com" or "*.example.com".
func ValidIngressHost(host string) bool {
	labels := strings.Split(strings.TrimPrefix(host, "*."), ".")
	invalidLabel := func(l string) bool { return !ValidName(l) || strings.Trim(l, "-") != l }
	endsInNumber := strings.Trim(labels[len(labels)-1], "0123456789") == "" // as an IPv4 address does
	return len(host) <= 253 && !endsInNumber && !slices.ContainsFunc(labels, invalidLabel)
}

func validIngressPath(p string) bool {
	if p == "" {
		return true
	}
	if len(p) == 1 || len(p) > 128 {
		return false
	}
	forbidden := func(c rune) bool { return c <= ' ' || c > '~' || strings.ContainsRune(`*?#%\`, c) }
	return p[0] == '/' && path.Clean(p) == p && !strings.ContainsFunc(p, forbidden)
}

func (s *Spec) checkIngress(l *problems) {
	if len(s.Ingress) > IngressMax {
		l.add("ingress", IngressMax, "%d routes, expected at most %d", len(s.Ingress), IngressMax)
		return
	}

	for i, route := range s.Ingress {
		route.checkRules(l, i)
		switch {
		case !ValidIngressHost(route.Host):
			l.add("ingress", i, "invalid host %q, expected a DNS name such as example.com or *.example.com, "+
				"without scheme or port", route.Host)
		case !validIngressPath(route.Path):
			l.add("ingress", i, "invalid path %q, expected a plain prefix such as /api", route.Path)
		case route.Port == 0 || s.lacksPort(route):
			l.add("ingress", i, "the workload has no TCP port for %s, expected port=PORT", route.Name())
		case route.TLS > TLSCustom || route.TimeoutSeconds > IngressTimeoutSecondsMax || route.HoldSeconds > IngressHoldSecondsMax:
			l.add("ingress", i, "invalid options, expected %s", ingressUsage)
		case route.TLS == TLSACME && !strings.Contains(route.Host, "."):
			l.add("ingress", i, "%s cannot get a public certificate, expected tls=local or tls=none", route.Host)
		case slices.ContainsFunc(s.Ingress[:i], route.MixesTLS):
			l.add("ingress", i, "%s has routes with different tls= modes, of which acme is the default; expected one mode", route.Host)
		case slices.ContainsFunc(s.Ingress[:i], func(other Ingress) bool { return other.Name() == route.Name() }):
			l.add("ingress", i, "%s is given twice, expected it once", route.Name())
		}
	}
}

// encodeIngress writes one record per route: port, timeout, TLS mode, length of the host, host, path.
func encodeIngress(w *tlvWriter, kind byte, s *Spec) {
	for _, i := range s.Ingress {
		w.put(kind, append(appendText(numbers(uint32(i.Port), uint32(i.TimeoutSeconds), uint32(i.TLS)), i.Host), i.Path...))
	}
}

func decodeIngress(r *reader, s *Spec) {
	s.Ingress = append(s.Ingress, Ingress{
		Port: uint16(r.uvarint()), TimeoutSeconds: uint16(r.uvarint()), TLS: TLSMode(r.uvarint()),
		Host: string(r.text()), Path: r.remainder(),
	})
}

// encodeHolds writes one record per route that sets hold=: index of the route, seconds.
func encodeHolds(w *tlvWriter, kind byte, s *Spec) {
	for i, route := range s.Ingress {
		if route.HoldSeconds != 0 {
			w.put(kind, numbers(uint32(i), uint32(route.HoldSeconds)))
		}
	}
}

func decodeHold(r *reader, s *Spec) {
	i, seconds := int(r.uvarint()), uint16(r.uvarint())
	if i < len(s.Ingress) {
		s.Ingress[i].HoldSeconds = seconds
	}
}
