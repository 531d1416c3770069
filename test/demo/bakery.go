package demo

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"colloid.net/test/cluster"
)

// bakeryURL is the route in examples/bakery/compose.yaml. Browsers resolve names below localhost to the loopback address.
const bakeryURL = "https://bakery.localhost"

// requestTimeout outlasts the time for which an edge holds a request.
const requestTimeout = 70 * time.Second

// newBrowser returns a client for which every name has the addresses of all cells, and that trusts only the cluster's CA.
// It opens a connection for each request, because net/http may silently repeat a request on a reused one.
func newBrowser(ctx context.Context, c *cluster.Cluster) (*http.Client, error) {
	authority, err := c.Running()[0].Command(ctx, "network", "ingress", "ca")
	if err != nil {
		return nil, err
	}

	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM([]byte(authority)) {
		return nil, errors.New("the cluster has no CA certificate")
	}

	edges := c.Addresses("443")
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) { return cluster.DialAny(ctx, c.Dial, edges) }

	return &http.Client{
		Timeout:       requestTimeout,
		Transport:     &http.Transport{DialContext: dial, TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}, nil
}

// bakery is the site of examples/bakery.
type bakery struct {
	browser *http.Client
	// powerCuts counts the starts and the ends of switching a host off, so it is odd in between.
	powerCuts *atomic.Int32
}

// errStatus means that a response has arrived, but not the expected one.
var errStatus = errors.New("unexpected status")

// read loads the page. If a power cut breaks its open connection, which no cluster can prevent, it loads the page again.
func (b bakery) read(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	before := b.powerCuts.Load()
	_, err := b.request(ctx, http.MethodGet, "/", nil, http.StatusOK)

	wasUnderWay := before%2 == 1 || b.powerCuts.Load() != before
	if err != nil && !errors.Is(err, errStatus) && wasUnderWay {
		_, err = b.request(ctx, http.MethodGet, "/", nil, http.StatusOK)
	}
	return err
}

func (b bakery) order(ctx context.Context, name string) error {
	form := url.Values{"customer": {name}, "product": {"Croissant"}}
	_, err := b.request(ctx, http.MethodPost, "/orders", form, http.StatusSeeOther)
	return err
}

// checkVersion returns an error unless the page comes from the given version.
func (b bakery) checkVersion(ctx context.Context, version int) error {
	page, err := b.request(ctx, http.MethodGet, "/", nil, http.StatusOK)
	if err != nil {
		return err
	}
	if !strings.Contains(string(page), fmt.Sprint("<footer>Version ", version)) {
		return fmt.Errorf("the page is not from version %d", version)
	}

	return nil
}

// countMissing returns how many of the named orders the database lacks.
func (b bakery) countMissing(ctx context.Context, names []string) (int, error) {
	list, err := b.request(ctx, http.MethodGet, "/orders", nil, http.StatusOK)
	if err != nil {
		return 0, err
	}

	var orders []struct{ Customer string }
	if err := json.Unmarshal(list, &orders); err != nil {
		return 0, fmt.Errorf("read the orders: %w", err)
	}

	missing := map[string]bool{}
	for _, name := range names {
		missing[name] = true
	}
	for _, order := range orders {
		delete(missing, order.Customer)
	}

	return len(missing), nil
}

func (b bakery) request(ctx context.Context, method, path string, form url.Values, wantStatus int) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, method, bakeryURL+path, strings.NewReader(form.Encode()))
	if err != nil {
		return nil, err
	}
	if form != nil {
		request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}

	response, err := b.browser.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()

	if response.StatusCode != wantStatus {
		return nil, fmt.Errorf("%s %s: %w %s", method, path, errStatus, response.Status)
	}

	return io.ReadAll(response.Body)
}
