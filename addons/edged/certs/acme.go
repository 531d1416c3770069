package certs

import (
	"context"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/caddyserver/certmagic"
	"github.com/mholt/acmez/v3/acme"
	"go.uber.org/zap"

	"colloid.net/addons/edged/dnszone"
	"colloid.net/internal/policyfile/edge"
	"colloid.net/ipc/api"
)

// challengeWait is how long an edge waits for an answer to arrive from the edge that placed the order.
const challengeWait = 8 * time.Second

// issuer orders certificates through certmagic. certmagic's own renewal is not used, because it needs cluster-wide locks.
type issuer struct {
	directory string
	roots     *x509.CertPool
	http, dns *certmagic.ACMEIssuer // nil if the policy rules out that challenge
	zones     edge.DNS
	err       error
}

func newIssuer(m *Manager, p edge.Policy) *issuer {
	i := &issuer{directory: p.ACME.Directory, zones: p.DNS}
	i.roots, _ = x509.SystemCertPool()
	if i.roots == nil {
		i.roots = x509.NewCertPool()
	}

	if p.ACME.Roots != "" {
		if text, err := os.ReadFile(p.ACME.Roots); err != nil {
			i.err = fmt.Errorf("acme_roots: %w", err)
		} else if !i.roots.AppendCertsFromPEM(text) {
			i.err = fmt.Errorf("acme_roots: %s contains no PEM certificate", p.ACME.Roots)
		}
	}

	config := &certmagic.Config{Storage: storage{&certmagic.FileStorage{Path: m.directory}, m}, Logger: zap.NewNop()}
	template := certmagic.ACMEIssuer{
		CA: p.ACME.Directory, Email: p.ACME.Email, Agreed: true, TrustedRoots: i.roots, Logger: config.Logger,
		DisableTLSALPNChallenge: true,
	}
	if listener := p.First(false); listener.IsValid() {
		// certmagic finds the port in use and leaves the challenge to edged's listener.
		template.AltHTTPPort = int(listener.Port())
		if !listener.Addr().IsUnspecified() {
			template.ListenHost = listener.Addr().String()
		}
		i.http = certmagic.NewACMEIssuer(config, template)
	}

	if p.DNS.Provider != "" {
		template.DNS01Solver = dnsSolver{zones: dnszone.New(p.DNS, nil), delay: p.DNS.Delay}
		i.dns = certmagic.NewACMEIssuer(config, template)
	}

	return i
}

// DNSError is the message of a CA that has found no address for a host.
type DNSError string

func (e DNSError) Error() string { return string(e) }

// issue prefers HTTP-01. DNS-01 serves wildcards, and hosts that the CA cannot reach.
func (i *issuer) issue(ctx context.Context, host string) (*secret, error) {
	if host == caHost {
		return signLocal(host, nil)
	} else if i.err != nil {
		return nil, i.err
	}

	var failures []string
	var httpProblem string // the type of the CA's objection to HTTP-01
	for _, ca := range []*certmagic.ACMEIssuer{i.http, i.dns} {
		needsDNS := ca == i.http && isWildcard(host)
		lacksZone := ca == i.dns && i.zones.ZoneOf(host) == ""
		if ca == nil || needsDNS || lacksZone {
			continue
		}

		s, err := i.order(ctx, ca, host)
		if err == nil {
			return s, nil
		}

		if problem, ok := errors.AsType[acme.Problem](err); ok { // report the CA's own message
			err = fmt.Errorf("%s (%s)", problem.Detail, problem.Type)
			if ca == i.http {
				httpProblem = problem.Type
			}
		} else if unreachable, ok := errors.AsType[*url.Error](err); ok {
			err = fmt.Errorf("cannot reach the CA: %w", unreachable)
		}

		failures = append(failures, err.Error())
	}

	message := strings.Join(slices.Compact(failures), "; with DNS-01: ")
	switch {
	case httpProblem == acme.ProblemTypeDNS && failures[0] == message:
		return nil, DNSError(message)
	case httpProblem == acme.ProblemTypeConnection || httpProblem == acme.ProblemTypeUnauthorized:
		return nil, missedError(message)
	case failures != nil:
		return nil, errors.New(message)
	case isWildcard(host):
		return nil, errors.New("a wildcard needs dns_provider and its dns_zone; add them with `colloid cluster policy add edged`, " +
			"or use tls=local")
	}

	return nil, errors.New("ACME needs a dns_provider or plain HTTP; run `colloid cluster policy add edged 'listen http :80'`")
}

func (i *issuer) order(ctx context.Context, ca *certmagic.ACMEIssuer, host string) (*secret, error) {
	if err := ca.PreCheck(ctx, []string{host}, false); err != nil {
		return nil, err
	}

	key, err := newKey()
	if err != nil {
		return nil, err
	}

	der, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{DNSNames: []string{host}}, key)
	if err != nil {
		return nil, err
	}

	request, err := x509.ParseCertificateRequest(der)
	if err != nil {
		return nil, err
	}

	issued, err := ca.Issue(ctx, request)
	if err != nil {
		return nil, err
	}

	return secret{Host: host, Directory: i.directory, PEM: string(issued.Certificate)}.complete(key, i.roots)
}

// storage keeps the edge's ACME account on disk, and shares the challenges that certmagic stores.
type storage struct {
	certmagic.Storage
	manager *Manager
}

func isChallenge(key string) bool { return strings.Contains(key, "/challenge_tokens/") }

func (s storage) Store(ctx context.Context, key string, value []byte) error {
	if !isChallenge(key) {
		return s.Storage.Store(ctx, key, value)
	}

	var challenge acme.Challenge
	if err := json.Unmarshal(value, &challenge); err != nil {
		return err
	}

	answer, err := secret{Token: challenge.Token, Answer: challenge.KeyAuthorization}.complete(nil, nil)
	if err == nil {
		s.manager.setChallenge(key, answer)
	}

	return err
}

func (s storage) Delete(ctx context.Context, key string) error {
	if !isChallenge(key) {
		return s.Storage.Delete(ctx, key)
	}
	s.manager.setChallenge(key, nil)
	return nil
}

func (m *Manager) setChallenge(key string, answer *secret) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	m.challenges[key] = answer
	m.changed = true
	if answer == nil {
		delete(m.challenges, key)
	}
}

// Answer returns the answer to an HTTP-01 challenge of any edge, or "". The CA can be faster than the cluster, so it
// waits for the answer unless the host is known not to use ACME.
func (m *Manager) Answer(ctx context.Context, host, token string) string {
	for start := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		m.mutex.RLock()
		answer := m.answers[token]
		foreign := m.modes[host] != "acme" && slices.ContainsFunc(m.config.Routes, func(r api.Route) bool { return r.Host == host })
		m.mutex.RUnlock()
		timedOut := ctx.Err() != nil || time.Since(start) > challengeWait
		if answer != "" || foreign || timedOut {
			return answer
		}
	}
}
