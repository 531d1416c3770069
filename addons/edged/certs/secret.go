package certs

import (
	"bytes"
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"errors"
	"time"

	"colloid.net/ipc/api"
)

// secret is the unit that edges share: a certificate with its key, the local CA, or the answer to an HTTP-01 challenge.
// It is immutable.
type secret struct {
	Host      string    `json:"host,omitempty"`      // empty for the CA
	Directory string    `json:"directory,omitempty"` // the ACME CA's directory URL
	Created   time.Time `json:"created"`
	PEM       string    `json:"pem,omitempty"`
	Token     string    `json:"token,omitempty"`
	Answer    string    `json:"answer,omitempty"`

	raw     []byte
	pair    tls.Certificate
	trusted bool // chains to a known root
}

// parseSecret checks a secret from another edge. With nil roots, it is not trusted.
func parseSecret(raw []byte, roots *x509.CertPool) (s *secret, err error) {
	if len(raw) > api.EdgeSecretSizeMax {
		return nil, errors.New("the certificate chain is too large to share")
	}

	s = &secret{raw: raw}
	err = json.Unmarshal(raw, s)
	if err != nil || s.Token != "" {
		return s, err
	}
	s.pair, err = tls.X509KeyPair([]byte(s.PEM), []byte(s.PEM))
	if err != nil {
		return nil, err
	}

	leaf := s.pair.Leaf
	matches := leaf.IsCA // only the local CA has no host
	if s.Host != "" {
		matches = leaf.VerifyHostname(s.Host) == nil
	}
	if !matches {
		return nil, errors.New("the certificate is for another name")
	}

	if roots != nil {
		chain := x509.NewCertPool()
		chain.AppendCertsFromPEM([]byte(s.PEM))
		_, err := leaf.Verify(x509.VerifyOptions{Roots: roots, Intermediates: chain, CurrentTime: leaf.NotBefore})
		s.trusted = err == nil
	}

	return s, nil
}

// complete adds the key, if any, and the derived fields to a new secret.
func (s secret) complete(key *ecdsa.PrivateKey, roots *x509.CertPool) (*secret, error) {
	if key != nil {
		der, err := x509.MarshalPKCS8PrivateKey(key)
		if err != nil {
			return nil, err
		}
		s.PEM += "\n" + string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}))
	}

	s.Created = time.Now()
	raw, _ := json.Marshal(s)
	return parseSecret(raw, roots)
}

func (s *secret) expires() time.Time { return s.pair.Leaf.NotAfter }

// aging reports whether less than a third of the certificate's lifetime remains.
func (s *secret) aging() bool {
	return time.Until(s.expires()) < s.expires().Sub(s.pair.Leaf.NotBefore)/3
}

func compareBools(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}

// better reports whether a should replace b, which has the same host or is nil. The oldest CA wins, because clients
// already trust it. Otherwise the newest certificate wins, but an untrusted one cannot displace a current trusted one.
func (m *Manager) better(a, b *secret) bool {
	if b == nil {
		return true
	}

	now, newer := time.Now(), cmp.Or(a.Created.Compare(b.Created), bytes.Compare(a.raw, b.raw))
	prefer := func(good func(*secret) bool) int { return compareBools(good(a), good(b)) }
	valid := prefer(func(s *secret) bool { return now.Before(s.expires()) })
	if a.Host == "" {
		return cmp.Or(valid, prefer(func(s *secret) bool { return !s.Created.Before(m.config.RenewCA) }), -newer) > 0
	}

	return cmp.Or(valid, prefer(func(s *secret) bool { return s.trusted && !m.stale(s) }),
		prefer(func(s *secret) bool { return s.Directory == m.policy.ACME.Directory }), newer) > 0
}

func (m *Manager) stale(s *secret) bool { return s.aging() || s.Created.Before(m.config.Renew) }

// due reports whether an ACME certificate is needed. Leaving a staging CA replaces its certificates.
func (m *Manager) due(s *secret) bool {
	if s == nil || m.stale(s) {
		return true
	}
	return !s.trusted && s.Directory != m.policy.ACME.Directory
}

func newKey() (*ecdsa.PrivateKey, error) { return ecdsa.GenerateKey(elliptic.P256(), rand.Reader) }

// signLocal issues a 30-day certificate from the local CA or, if ca is nil, creates that CA for 20 years.
func signLocal(host string, ca *secret) (*secret, error) {
	key, err := newKey()
	if err != nil {
		return nil, err
	}

	now := time.Now()
	c := &x509.Certificate{NotBefore: now.Add(-24 * time.Hour), BasicConstraintsValid: true}
	parent, signer := c, any(key)
	if ca == nil {
		c.Subject = pkix.Name{CommonName: "Colloid local CA " + rand.Text()[:8]}
		c.NotAfter, c.KeyUsage, c.IsCA, c.MaxPathLenZero = now.AddDate(20, 0, 0), x509.KeyUsageCertSign, true, true
	} else {
		c.Subject, c.DNSNames = pkix.Name{Organization: []string{"Colloid"}}, []string{host}
		c.NotAfter, c.KeyUsage = now.AddDate(0, 0, 30), x509.KeyUsageDigitalSignature
		c.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
		parent, signer = ca.pair.Leaf, ca.pair.PrivateKey
	}

	der, err := x509.CreateCertificate(rand.Reader, c, parent, key.Public(), signer)
	if err != nil {
		return nil, err
	}

	return secret{Host: host, PEM: string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))}.complete(key, nil)
}
