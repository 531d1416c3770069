package demo

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// portTimeout is how long a published port may take to show that it speaks HTTP.
const portTimeout = 10 * time.Second

// pages is a user's project as a site. Each visit loads the next of its URLs.
type pages struct {
	cluster *cluster.Cluster
	browser *http.Client
	// avoided is the host that is about to fail. No cluster can save a connection that ends there.
	avoided atomic.Pointer[cluster.Cell]

	urls      []string
	statuses  map[string]int // by URL, before any fault
	hasRoutes bool           // otherwise the URLs are those of published ports
	visits    atomic.Uint32
}

// findPages returns the routes that answer or, if there are none, the published ports that speak HTTP.
func findPages(ctx context.Context, c *cluster.Cluster, status *api.Status) *pages {
	p := &pages{cluster: c, statuses: map[string]int{}}
	p.browser = &http.Client{
		Timeout: requestTimeout,
		// The connections never leave the lab.
		Transport:     &http.Transport{DialContext: p.dial, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}

	for _, url := range routeURLs(status) {
		p.try(ctx, url, requestTimeout)
	}

	p.hasRoutes = len(p.statuses) > 0
	if !p.hasRoutes {
		for _, url := range portURLs(status) {
			p.try(ctx, url, portTimeout)
		}
	}

	p.urls = slices.Sorted(maps.Keys(p.statuses))
	return p
}

func routeURLs(status *api.Status) (urls []string) {
	if status.Ingress == nil {
		return nil
	}

	for _, route := range status.Ingress.Routes {
		scheme := "https://"
		if route.TLS == "none" {
			scheme = "http://"
		}
		urls = append(urls, scheme+strings.Replace(route.Name(), "*", "www", 1))
	}
	return urls
}

func portURLs(status *api.Status) (urls []string) {
	for _, w := range status.Workloads {
		for _, i := range w.Instances {
			for _, port := range i.Ports {
				urls = append(urls, fmt.Sprint("http://localhost:", port))
			}
		}
	}

	slices.Sort(urls)
	return slices.Compact(urls)
}

func (p *pages) try(ctx context.Context, url string, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	if status, err := p.get(ctx, url); err == nil && status < http.StatusInternalServerError {
		p.statuses[url] = status
	}
}

func (p *pages) dial(ctx context.Context, _, address string) (net.Conn, error) {
	_, port, _ := net.SplitHostPort(address)

	var hosts []string
	for _, cell := range p.cluster.Cells {
		if cell != p.avoided.Load() {
			hosts = append(hosts, net.JoinHostPort(cell.Address.String(), port))
		}
	}
	return cluster.DialAny(ctx, p.cluster.Dial, hosts)
}

func (p *pages) get(ctx context.Context, url string) (status int, err error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return 0, err
	}

	response, err := p.browser.Do(request)
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()

	_, err = io.Copy(io.Discard, response.Body)
	return response.StatusCode, err
}

// load returns an error unless a page has the status that it had at the start, or asks the visitor to slow down.
func (p *pages) load(ctx context.Context, url string) error {
	status, err := p.get(ctx, url)
	if err == nil && status != p.statuses[url] && status != http.StatusTooManyRequests {
		return fmt.Errorf("GET %s: status %d instead of %d", url, status, p.statuses[url])
	}
	return err
}

func (p *pages) loadAll(ctx context.Context) error {
	for _, url := range p.urls {
		if err := p.load(ctx, url); err != nil {
			return err
		}
	}
	return nil
}

func (p *pages) read(ctx context.Context) error {
	return p.load(ctx, p.urls[int(p.visits.Add(1))%len(p.urls)])
}

func (*pages) order(context.Context, string) error { return errors.ErrUnsupported }
