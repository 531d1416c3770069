// Package visitor measures a site's availability from the operator's machine.
//
// Like a browser, a visitor tries the next address if one does not accept the connection, and never repeats a request.
package visitor

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"
	"time"

	"colloid.net/cli/client"
)

const (
	interval       = 500 * time.Millisecond
	connectTimeout = 2 * time.Second
	// requestTimeout exceeds the default time for which an edge holds a request.
	requestTimeout = 70 * time.Second
)

// Result describes a visitor's requests. A request fails without an answer, or with a 5xx status other than 501.
type Result struct {
	Requests int // 0 if the site did not work at the start
	Failed   int
	Longest  time.Duration // until the headers or the failure
	Err      error         // the last failure
	IsDirect bool          // the site's name did not work, so the requests went to the fallback addresses
}

// Visitor requests one URL twice a second, one request at a time.
type Visitor struct {
	url       string
	transport *http.Transport
	cancel    context.CancelFunc
	running   sync.WaitGroup
	result    Result
}

// Start returns after a first request, which is not counted. If that fails, the visitor tries the fallback addresses, which
// have the form HOST:PORT. The caller must call Stop.
func Start(ctx context.Context, url string, fallback []string) *Visitor {
	v := &Visitor{url: url, transport: newTransport(nil), cancel: func() {}}
	v.result.Err = v.request(ctx)
	if v.result.Err != nil && len(fallback) > 0 {
		v.transport = newTransport(fallback)
		v.result = Result{IsDirect: true, Err: v.request(ctx)}
	}
	if v.result.Err != nil {
		return v
	}

	var visiting context.Context
	visiting, v.cancel = context.WithCancel(ctx)
	v.running.Go(func() {
		_ = client.Poll(visiting, interval, func() (bool, error) { // it ends by cancellation
			v.visit(ctx)
			return false, nil
		})
	})
	return v
}

// Stop waits for the request that is in flight, and returns the result.
func (v *Visitor) Stop() Result {
	v.cancel()
	v.running.Wait()
	return v.result
}

func (v *Visitor) visit(ctx context.Context) {
	began := time.Now()
	err := v.request(ctx)

	v.result.Requests++
	v.result.Longest = max(v.result.Longest, time.Since(began))
	if err != nil && ctx.Err() == nil {
		v.result.Failed++
		v.result.Err = err
	}
}

func (v *Visitor) request(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	request, err := http.NewRequestWithContext(ctx, http.MethodGet, v.url, nil)
	if err != nil {
		return err
	}
	request.Header.Set("User-Agent", "colloid-reboot")

	response, err := v.transport.RoundTrip(request)
	if err != nil {
		return err
	}
	response.Body.Close()

	if response.StatusCode >= 500 && response.StatusCode != http.StatusNotImplemented {
		return fmt.Errorf("status %d", response.StatusCode)
	}
	return nil
}

// newTransport returns a transport that connects to the given addresses, or else looks the name up for each request.
func newTransport(fixed []string) *http.Transport {
	return &http.Transport{
		DisableKeepAlives: true,
		// A site may use the cluster's own CA. The visitor sends nothing secret, and reads only the status.
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true},
		DialContext: func(ctx context.Context, _, target string) (net.Conn, error) {
			if len(fixed) > 0 {
				return dialFirst(ctx, fixed)
			}

			name, port, _ := net.SplitHostPort(target) // the transport has joined them
			addresses, err := net.DefaultResolver.LookupHost(ctx, name)
			if err != nil {
				return nil, err
			}
			for i := range addresses {
				addresses[i] = net.JoinHostPort(addresses[i], port)
			}
			return dialFirst(ctx, addresses)
		},
	}
}

func dialFirst(ctx context.Context, addresses []string) (net.Conn, error) {
	dialer := net.Dialer{Timeout: connectTimeout}
	last := errors.New("the site has no address")
	for _, address := range addresses {
		conn, err := dialer.DialContext(ctx, "tcp", address)
		if err == nil {
			return conn, nil
		}
		last = err
	}
	return nil, last
}
