package certs

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/policyfile/edge"
)

const (
	// reloadInterval is how soon a replaced certificate file takes effect.
	reloadInterval = 5 * time.Second
	// expiryWarning is the remaining lifetime below which an operator's certificate is reported.
	expiryWarning = 14 * 24 * time.Hour
)

// custom holds the certificates that host policy names, for routes with tls=custom.
type custom struct {
	files  []edge.Certificate
	loaded map[edge.Certificate]*secret
	err    error
	read   time.Time
}

// reload reads the files if that is due. A pair that cannot be read, as in the middle of a renewal, stays as it was.
func (c *custom) reload(files []edge.Certificate) {
	if slices.Equal(files, c.files) && time.Since(c.read) < reloadInterval {
		return
	}

	previous := c.loaded
	*c = custom{files: files, loaded: map[edge.Certificate]*secret{}, read: time.Now()}
	for _, file := range files {
		pair, err := tls.LoadX509KeyPair(file.Chain, file.Key)
		if err == nil {
			c.loaded[file] = &secret{pair: pair}
			continue
		}

		if errors.Is(err, fs.ErrNotExist) {
			err = fmt.Errorf("%w; under systemd, keep it below /etc, or add its directory to edged's BindReadOnlyPaths=", err)
		}
		c.err = errors.Join(c.err, fmt.Errorf("read the certificate %s: %w", file.Chain, err))
		if previous[file] != nil {
			c.loaded[file] = previous[file]
		}
	}
}

// find returns the certificate for a route's host that expires last, or nil.
func (c *custom) find(host string) (best *secret) {
	for _, file := range c.files {
		s := c.loaded[file]
		if s == nil {
			continue
		}

		isNamed := func(name string) bool { return strings.EqualFold(name, host) } // for a wildcard
		matches := slices.ContainsFunc(s.pair.Leaf.DNSNames, isNamed) || s.pair.Leaf.VerifyHostname(host) == nil
		if matches && (best == nil || s.expires().After(best.expires())) {
			best = s
		}
	}

	return best
}

// problem says why a host has no certificate, or will soon have none.
func (c *custom) problem(host string) error {
	s := c.find(host)
	switch {
	case c.err != nil:
		return c.err
	case s == nil:
		return errors.New("no \"certificate\" line covers this host; add one with `colloid cluster policy add edged`")
	case time.Until(s.expires()) < expiryWarning:
		return fmt.Errorf("the certificate expires on %s; replace its files", s.expires().Format(time.DateOnly))
	}

	return nil
}
