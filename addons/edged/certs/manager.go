// Package certs obtains, renews and shares the certificates of an edge.
//
// Edges take no locks. Each one shares the secrets that it holds and keeps the best of everyone's, so a certificate
// survives as long as any edge does. To avoid duplicate orders, the edges rank themselves for each host, and each waits
// in proportion to its rank. A partition costs at most a duplicate order.
package certs

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"colloid.net/internal/policyfile/edge"
	"colloid.net/internal/ratelimit"
	"colloid.net/ipc/api"
)

const (
	// turnDelay is how long an edge leaves a due certificate to each edge ranked before it.
	turnDelay    = 2 * time.Minute
	ordersMax    = 4
	orderTimeout = 5 * time.Minute
	// The backoff leaves a part of failureRate for the attempts that an operator asks for.
	backoffMin, backoffFactor, backoffMax = 15 * time.Second, 4, time.Hour
	// Let's Encrypt pauses a name whose validations keep failing, but it forgives one failure each day.
	quickAttempts, slowBackoff = 24, 24 * time.Hour
)

// failureRate is Let's Encrypt's limit on the failed validations of one host by one account.
var failureRate = ratelimit.Every(failureInterval, 5)

const failureInterval = 12 * time.Minute

const caHost = ""

// order tracks the attempts to get one due certificate.
type order struct {
	since, retry time.Time
	backoff      time.Duration
	attempts     int
	running      bool
	err          error
	failures     ratelimit.Bucket // at failureRate

	// asked is the latest api.Route.Retry, and answered the latest that err is the result of.
	asked, answered time.Time
}

// ask ends the backoff if an operator has made a new request. The edges take turns again, or each would get a certificate.
func (o *order) ask(requested time.Time) {
	if requested.After(o.asked) {
		o.asked, o.since, o.retry = requested, time.Now(), time.Time{}
	}
}

func (o *order) isRateLimited() bool { return !o.failures.Has(time.Now().UnixNano(), failureRate, 1) }

// Manager holds an edge's certificates. It is safe for concurrent use.
type Manager struct {
	directory string

	mutex      sync.RWMutex
	policy     edge.Policy
	config     api.EdgeConfig
	issuer     *issuer
	modes      map[string]string    // by host: acme, local or custom
	retries    map[string]time.Time // api.Route.Retry by host
	custom     custom
	shared     map[string]*secret // ACME certificates and the CA, by host
	local      map[string]*secret // every edge signs its own
	challenges map[string]*secret // challenges of this edge's orders
	answers    map[string]string  // challenge responses of all edges, by token
	orders     map[string]*order
	running    int
	changed    bool // set by any change since the last Merge
}

// New returns a manager that keeps its ACME account in directory. Certificates are not stored there.
func New(directory string) *Manager {
	return &Manager{
		directory: directory, shared: map[string]*secret{}, local: map[string]*secret{},
		challenges: map[string]*secret{}, orders: map[string]*order{},
	}
}

// Configure sets the policy and the cluster's state, and reports whether Merge must be called before Maintain.
func (m *Manager) Configure(p edge.Policy, config api.EdgeConfig) (merge bool) {
	m.mutex.Lock()
	defer m.mutex.Unlock()

	reconfigured := p.ACME != m.policy.ACME || !reflect.DeepEqual(p.DNS, m.policy.DNS) || !slices.Equal(p.Listeners, m.policy.Listeners)
	if reconfigured || m.issuer.err != nil {
		m.issuer = newIssuer(m, p)
	}

	if reconfigured || !config.Renew.Equal(m.config.Renew) || !config.RenewCA.Equal(m.config.RenewCA) {
		m.changed = true
		for _, o := range m.orders {
			o.retry, o.backoff, o.attempts, o.failures = time.Time{}, 0, 0, 0
		}
	}

	m.custom.reload(p.Certificates)
	if config.Cluster != m.config.Cluster {
		delete(m.shared, caHost) // it could displace the CA of the cluster that this cell joined
	}

	m.changed = m.changed || config.Secrets != m.config.Secrets || config.Cluster != m.config.Cluster
	m.policy, m.config, m.modes = p, config, map[string]string{}
	m.retries = map[string]time.Time{}
	for _, route := range config.Routes {
		m.retries[route.Host] = route.Retry
		if route.TLS != "none" && m.modes[route.Host] != "acme" {
			m.modes[route.Host] = route.TLS
		}
	}

	return m.changed
}

// Merge adopts the best of all edges' secrets, and returns those that this edge shares from now on. Certificates of
// removed routes are kept until they expire, so that deleting and applying a workload orders nothing.
func (m *Manager) Merge(all [][]byte) (held [][]byte) {
	m.mutex.Lock()
	defer m.mutex.Unlock()

	m.changed, m.answers = false, map[string]string{}
	known := slices.Collect(maps.Values(m.shared))
	for _, raw := range all {
		if slices.ContainsFunc(known, func(s *secret) bool { return bytes.Equal(s.raw, raw) }) {
			continue
		}

		if s, err := parseSecret(raw, m.issuer.roots); err != nil {
			slog.Warn("ignoring another edge's certificate", "error", err)
		} else if s.Token != "" {
			m.answers[s.Token] = s.Answer
		} else if m.better(s, m.shared[s.Host]) {
			m.shared[s.Host] = s
		}
	}

	for _, s := range m.challenges {
		held, m.answers[s.Token] = append(held, s.raw), s.Answer
	}

	spare := api.EdgeSecretsMax - api.RoutesMax - ordersMax - 1
	for _, host := range slices.Sorted(maps.Keys(m.shared)) {
		if host != caHost && m.modes[host] != "acme" {
			spare--
			if spare < 0 || time.Now().After(m.shared[host].expires()) {
				delete(m.shared, host)
				continue
			}
		}
		held = append(held, m.shared[host].raw)
	}

	return held
}

// Maintain issues the local certificates and starts the orders that are due. Call it about once a second.
func (m *Manager) Maintain(ctx context.Context) {
	m.mutex.Lock()
	defer m.mutex.Unlock()

	due := map[string]bool{}
	for _, route := range m.config.Routes {
		host := route.Host
		if route.TLS == "acme" {
			due[host] = m.due(m.shared[host])
		}
		if route.TLS != "local" {
			continue
		}

		ca, leaf := m.shared[caHost], m.local[host]
		due[caHost] = ca == nil || ca.Created.Before(m.config.RenewCA) || time.Now().After(ca.expires())
		if ca != nil && needsLocalCertificate(leaf, ca) {
			if leaf, err := signLocal(host, ca); err == nil {
				m.local[host] = leaf
			}
		}
	}

	maps.DeleteFunc(m.local, func(host string, _ *secret) bool { return m.modes[host] == "" })
	maps.DeleteFunc(m.orders, func(host string, o *order) bool { return !due[host] && !o.running })
	for host := range due {
		if due[host] {
			m.advanceOrder(ctx, host)
		}
	}
}

// advanceOrder starts an attempt to get a due certificate, if the time for one has come.
func (m *Manager) advanceOrder(ctx context.Context, host string) {
	o := cmp.Or(m.orders[host], &order{since: time.Now()})
	m.orders[host] = o
	if o.running {
		return
	}

	o.ask(m.retries[host])

	// Edges take turns by rank, so that usually only one of them orders a certificate.
	hasTurn := time.Since(o.since) >= time.Duration(m.rank(host))*turnDelay
	switch {
	case !hasTurn || time.Now().Before(o.retry):
	case o.isRateLimited():
		o.answered = o.asked // Status explains the wait
	case m.running < ordersMax:
		o.running = true
		m.running++
		go m.obtain(ctx, m.issuer, host, o)
	}
}

// needsLocalCertificate reports whether leaf is missing, aging or signed by another CA than ca.
func needsLocalCertificate(leaf, ca *secret) bool {
	return leaf == nil || leaf.aging() || !bytes.Equal(leaf.pair.Leaf.RawIssuer, ca.pair.Leaf.RawSubject)
}

// rank counts the edges that should try before this one: first those that can answer the challenge, then by hash.
func (m *Manager) rank(host string) (rank int) {
	able := func(http, dns bool) bool {
		answersHTTP := http && !isWildcard(host) // HTTP-01 cannot validate a wildcard
		return host == caHost || dns || answersHTTP
	}

	weight := func(cell string) []byte { return new(sha256.Sum256([]byte(cell + host)))[:] }
	own := able(m.policy.First(false).IsValid(), m.policy.DNS.Provider != "")
	for _, e := range m.config.Edges {
		competes := e.Up && e.Cell != m.config.Cell && len(e.HTTP)+len(e.HTTPS) > 0
		if !competes {
			continue
		}
		if cmp.Or(compareBools(able(len(e.HTTP) > 0, e.DNS), own), bytes.Compare(weight(e.Cell), weight(m.config.Cell))) > 0 {
			rank++
		}
	}

	if m.config.Incomplete { // the certificate may be on its way
		rank++
	}

	return rank
}

func (m *Manager) obtain(ctx context.Context, issuer *issuer, host string, o *order) {
	ctx, cancel := context.WithTimeout(ctx, orderTimeout)
	defer cancel()

	s, err := issuer.issue(ctx, host)
	if err != nil {
		err = m.blameRecord(ctx, host, err)
		slog.Error("cannot get a certificate", "host", host, "error", err)
	} else {
		slog.Info("got a certificate", "host", cmp.Or(host, "local CA"), "expires", s.expires())
	}

	m.mutex.Lock()
	defer m.mutex.Unlock()

	m.running--

	// The backoff also follows a success, in case a wrong clock makes the new certificate due at once.
	o.backoff = min(max(backoffMin, o.backoff*backoffFactor), backoffMax)
	o.attempts++
	if o.attempts >= quickAttempts {
		o.backoff = slowBackoff
	}

	o.running, o.err, o.retry = false, err, time.Now().Add(o.backoff)
	o.answered = o.asked

	if err != nil {
		o.failures.Spend(time.Now().UnixNano(), failureRate, 1)
	} else if m.better(s, m.shared[host]) {
		m.shared[host], m.changed = s, true
	}
}

func isWildcard(host string) bool { return strings.HasPrefix(host, "*.") }

// served returns the certificate of a route's host. After a change of mode, the old one serves until the new one exists.
func (m *Manager) served(host string) *secret {
	switch m.modes[host] {
	case "acme":
		return cmp.Or(m.shared[host], m.local[host], m.custom.find(host))
	case "local":
		return cmp.Or(m.local[host], m.shared[host])
	case "custom":
		return cmp.Or(m.custom.find(host), m.shared[host], m.local[host])
	}

	return nil
}

// Certificate implements tls.Config.GetCertificate. An unknown name fails the handshake and never causes an order.
func (m *Manager) Certificate(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	host := strings.ToLower(hello.ServerName)
	_, parent, _ := strings.Cut(host, ".")
	m.mutex.RLock()
	defer m.mutex.RUnlock()
	if s := cmp.Or(m.served(host), m.served("*."+parent)); s != nil {
		return &s.pair, nil
	}
	return nil, nil // crypto/tls sends the alert unrecognized_name
}

// Status returns when a host's certificate expires, or zero, and why the last attempt to get one failed. retried is the
// value of api.RouteReport.Retried.
func (m *Manager) Status(host string) (expires, retried time.Time, err error) {
	m.mutex.RLock()
	defer m.mutex.RUnlock()

	if s := m.served(host); s != nil {
		expires = s.expires()
	}

	retried = m.retries[host]
	if o := m.orders[host]; o != nil && o.err != nil {
		retried, err = o.answered, o.err
		if o.isRateLimited() {
			// The last error may have been repaired, so it is not passed on as a DNSError.
			err = fmt.Errorf("the CA allows five failures per hour, so the next attempt must wait for up to %.0f minutes; the last error was: %v",
				failureInterval.Minutes(), err)
		}
	}

	if m.modes[host] == "custom" {
		err = m.custom.problem(host)
	}
	if !m.policy.First(true).IsValid() {
		err = errors.New("the edge has no \"listen https\" line; run `colloid cluster policy add edged 'listen https :443'`, " +
			"or use tls=none")
	}

	return expires, retried, err
}

// CA returns the local CA's certificate in DER, or nil.
func (m *Manager) CA() []byte {
	m.mutex.RLock()
	defer m.mutex.RUnlock()
	if ca := m.shared[caHost]; ca != nil {
		return ca.pair.Leaf.Raw
	}
	return nil
}
