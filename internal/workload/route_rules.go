package workload

import (
	"errors"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"colloid.net/internal/lazy"
	"colloid.net/internal/secret"
)

// RouteRule is an option of an ingress line that tells the edges how to treat the route's requests.
type RouteRule struct{ Name, Value string }

// Names of route rules.
const (
	RuleRedirect    = "redirect"     // a URL, to which the rest of the path and the query are appended
	RuleStrip       = "strip"        // "true" removes the route's path from requests
	RuleAllow       = "allow"        // see AllowList
	RuleAuth        = "auth"         // USER:HASH with bcrypt hashes, separated by commas
	RuleAffinity    = "affinity"     // "cookie"
	RuleMaintenance = "maintenance"  // a message, shown in place of every page
	RuleProbe       = "probe"        // the path at which the edges check that the route answers, or ProbeNone
	RuleForwardAuth = "forward_auth" // see ForwardAuth
	RuleAuthHeaders = "auth_headers" // the headers in which that service names the user, separated by commas
	RuleHeader      = "header."      // prefix of the name of a response header; an empty value removes the header
)

// GuardRules are the rules that limit who may visit a route.
var GuardRules = []string{RuleAllow, RuleAuth, RuleForwardAuth}

// IsGuarded reports whether the route has one of the GuardRules.
func (i Ingress) IsGuarded() bool {
	return slices.ContainsFunc(GuardRules, func(name string) bool { return i.Rule(name) != "" })
}

// HasLogin reports whether a visitor of the route has to log in.
func (i Ingress) HasLogin() bool { return i.Rule(RuleAuth) != "" || i.Rule(RuleForwardAuth) != "" }

// IsAnsweredByEdge reports whether the route passes no request to the workload.
func (i Ingress) IsAnsweredByEdge() bool {
	return i.Rule(RuleRedirect) != "" || i.Rule(RuleMaintenance) != ""
}

// masked returns the route without its password hashes and tokens.
func (i Ingress) masked() Ingress {
	i.Rules = slices.Clone(i.Rules)
	for n, rule := range i.Rules {
		switch rule.Name {
		case RuleAuth:
			i.Rules[n].Value = secret.Mask
		case RuleProbe:
			i.Rules[n].Value = secret.MaskQuery(rule.Value)
		case RuleRedirect:
			i.Rules[n].Value = secret.MaskURLs(rule.Value)
		}
	}
	return i
}

// ProbeNone is the value of RuleProbe that turns the probes off.
const ProbeNone = "none"

const (
	routeRulesMax = 24
	ruleValueMax  = 1024
)

var (
	ruleNames = []string{
		RuleRedirect, RuleStrip, RuleAllow, RuleAuth, RuleForwardAuth, RuleAuthHeaders, RuleAffinity, RuleMaintenance, RuleProbe,
	}
	headerName = lazy.Regexp(`^[A-Za-z][A-Za-z0-9-]{0,63}$`)
	// The cost is at most 12, because any client can make an edge compute a hash.
	credential = lazy.Regexp(`^[^:,\s]{1,64}:\$2[aby]\$(0[4-9]|1[0-2])\$[./A-Za-z0-9]{53}$`)
	// framingHeaders describe the connection or the encoding of the body, which the edge must control.
	framingHeaders = []string{"connection", "content-length", "content-encoding", "transfer-encoding", "upgrade", "trailer"}
)

func isRuleName(name string) bool {
	return slices.Contains(ruleNames, name) || strings.HasPrefix(name, RuleHeader)
}

// Check returns an error that says what is expected, if the rule is invalid.
func (r RouteRule) Check() error {
	isControl := func(c rune) bool { return c < ' ' || c == 0x7f }
	if len(r.Value) > ruleValueMax || !validText(r.Value) || strings.ContainsFunc(r.Value, isControl) {
		return errors.New("expected one line of at most 1024 bytes")
	}
	if name, isHeader := strings.CutPrefix(r.Name, RuleHeader); isHeader {
		isValid := headerName().MatchString(name) && !slices.Contains(framingHeaders, strings.ToLower(name))
		return expectRule(isValid, "the name of a response header that does not describe the connection or the body's encoding")
	}

	switch r.Name {
	case RuleRedirect:
		return expectRule(isRedirectTarget(r.Value), "a URL without a query, such as https://example.com")
	case RuleStrip:
		return expectRule(r.Value == "true" || r.Value == "false", "true or false")
	case RuleAllow:
		_, err := ParseAllowList(r.Value)
		return expectRule(err == nil, "addresses or prefixes separated by commas, such as 10.0.0.0/8,2001:db8::1, or workload=NAME for a tunnel")
	case RuleAuth:
		isInvalid := func(entry string) bool { return !credential().MatchString(entry) }
		return expectRule(!slices.ContainsFunc(strings.Split(r.Value, ","), isInvalid),
			"USER:HASH as printed by `htpasswd -nB USER`, with a cost of at most 12; separate users by commas")
	case RuleForwardAuth:
		_, ok := ParseForwardAuth(r.Value)
		return expectRule(ok, "WORKLOAD:PORT/PATH without a scheme, such as sso:4180/oauth2/auth")
	case RuleAuthHeaders:
		return expectRule(isIdentityHeaderList(r.Value), "the headers that name the user, separated by commas, such as Remote-User,Remote-Email")
	case RuleAffinity:
		return expectRule(r.Value == "cookie", "cookie")
	case RuleProbe:
		return expectRule(r.Value == ProbeNone || isProbePath(r.Value), "a path such as /health, or none")
	case RuleMaintenance:
		return expectRule(r.Value != "", "a message for visitors")
	}

	return errors.New("unknown option")
}

func expectRule(isValid bool, expected string) error {
	if isValid {
		return nil
	}
	return errors.New("expected " + expected)
}

func isProbePath(text string) bool {
	_, err := url.ParseRequestURI(text)
	return err == nil && strings.HasPrefix(text, "/") && !strings.ContainsAny(text, "# ")
}

func isRedirectTarget(text string) bool {
	target, err := url.Parse(text)
	if err != nil || strings.ContainsAny(text, "?# ") {
		return false
	}
	return target.Host != "" && (target.Scheme == "http" || target.Scheme == "https")
}

// AllowList is the value of RuleAllow. A request must match one of its entries.
type AllowList struct {
	Prefixes []netip.Prefix // of the client's address
	// Workloads names tunnels. The request must come from one of their containers on the edge's own host.
	Workloads []string
}

// ParseAllowList parses addresses, prefixes and workload=NAME, separated by commas.
func ParseAllowList(text string) (list AllowList, err error) {
	for entry := range strings.SplitSeq(text, ",") {
		if name, isWorkload := strings.CutPrefix(entry, "workload="); isWorkload && ValidName(name) {
			list.Workloads = append(list.Workloads, name)
			continue
		}

		if address, err := netip.ParseAddr(entry); err == nil {
			entry = netip.PrefixFrom(address, address.BitLen()).String()
		}
		prefix, err := netip.ParsePrefix(entry)
		if err != nil {
			return AllowList{}, err
		}
		list.Prefixes = append(list.Prefixes, prefix)
	}

	return list, nil
}

func (i Ingress) checkRules(l *problems, index int) {
	if len(i.Rules) > routeRulesMax {
		l.add("ingress", index, "%d options, expected at most %d", len(i.Rules), routeRulesMax)
		return
	}

	if i.Rule(RuleAuthHeaders) != "" && i.Rule(RuleForwardAuth) == "" {
		l.add("ingress", index, "auth_headers= has no effect without forward_auth=; add that option")
	}

	for n, rule := range i.Rules {
		isRepeated := slices.ContainsFunc(i.Rules[:n], func(other RouteRule) bool { return strings.EqualFold(other.Name, rule.Name) })
		if err := rule.Check(); err != nil {
			l.add("ingress", index, "invalid option %.80q: %v", rule.Name, err)
		} else if isRepeated {
			l.add("ingress", index, "option %s is given twice; remove one", rule.Name)
		} else if rule.Name == RuleRedirect && i.redirectsToItself(rule.Value) {
			l.add("ingress", index, "%s redirects to itself, expected another host or path; HTTP is redirected to HTTPS anyway", i.Name())
		} else if rule.Name == RuleProbe && rule.Value != ProbeNone {
			i.checkProbe(l, index, rule.Value)
		}
	}
}

func (i Ingress) checkProbe(l *problems, index int, target string) {
	path, _, _ := strings.Cut(target, "?")
	isRedirect := slices.ContainsFunc(i.Rules, func(r RouteRule) bool { return r.Name == RuleRedirect })

	if isRedirect || strings.HasPrefix(i.Host, "*.") {
		l.add("ingress", index, "a wildcard or redirect route is never probed; remove probe=")
	} else if !strings.HasPrefix(path+"/", i.Path+"/") {
		l.add("ingress", index, "probe=%s is outside the route, expected a path that begins with %s", path, i.Path)
	}
}

func (i Ingress) redirectsToItself(target string) bool {
	_, rest, _ := strings.Cut(target, "://")
	return strings.EqualFold(strings.TrimSuffix(rest, "/"), i.Name())
}

// encodeRouteRules writes one record per rule: index of the route, length of the name, name, value.
func encodeRouteRules(w *tlvWriter, kind byte, s *Spec) {
	for i, route := range s.Ingress {
		for _, rule := range route.Rules {
			w.put(kind, append(appendText([]byte{byte(i)}, rule.Name), rule.Value...))
		}
	}
}

func decodeRouteRule(r *reader, s *Spec) {
	if i := int(r.byte()); i < len(s.Ingress) {
		s.Ingress[i].Rules = append(s.Ingress[i].Rules, RouteRule{Name: string(r.text()), Value: r.remainder()})
	}
}
