package chaos

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"colloid.net/test/chaos/judge"
	"colloid.net/test/cluster"
)

// What the shop offers to its clients.
const (
	pages    = "pages"    // need only the stateless service
	orders   = "orders"   // are written to PostgreSQL
	uploads  = "uploads"  // are written to files
	articles = "articles" // are written to SQLite and to files, by one container that starts slowly
)

var shopServices = []string{pages, orders, uploads, articles}

const (
	shopURL  = "https://shop.example.com/"
	filesURL = "https://files.example.com/"
	wikiURL  = "https://wiki.example.com/"
)

// storeURLs list what the services have stored.
var storeURLs = map[string]string{orders: shopURL + orders, uploads: filesURL + uploads, articles: wikiURL + articles}

// The habits of the clients.
const (
	slowAnswer     = 3 * time.Second  // a slower answer counts as downtime
	requestTimeout = 70 * time.Second // outlasts the hold of an edge
	statusInterval = 5 * time.Second
)

// clients are the shop's customers, and an operator who keeps an eye on the status.
type clients struct {
	browser      atomic.Pointer[http.Client]
	ignoreStatus atomic.Bool
	smooth       atomic.Pointer[smoothEvent] // nil during other events
	cancel       context.CancelFunc
	running      sync.WaitGroup
}

func (c *clients) stop() {
	if c.cancel != nil {
		c.cancel()
	}
	c.running.Wait()
}

// repeat calls f until ctx ends, with pauses in between.
func (c *clients) repeat(ctx context.Context, pause time.Duration, f func()) {
	c.running.Go(func() {
		for ctx.Err() == nil {
			f()
			select {
			case <-ctx.Done():
			case <-time.After(pause):
			}
		}
	})
}

// request sends one request on a new connection, and never repeats it.
func (c *clients) request(ctx context.Context, method, url, body string) (string, error) {
	request, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return "", err
	}

	response, err := c.browser.Load().Do(request)
	if err != nil {
		return "", errors.Unwrap(err) // without the URL
	}
	defer response.Body.Close()

	answer, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %.200s", response.Status, answer)
	}

	return string(answer), err
}

// trustCluster makes the clients accept the certificates of the cluster's own authority.
func (y *year) trustCluster() {
	roots := x509.NewCertPool()
	y.await(func() error {
		result, err := y.machines.Shell(y.ctx, "colloid network ingress ca")
		if err != nil {
			return err
		}
		return expect(roots.AppendCertsFromPEM([]byte(result.Output)), "the ingress has no authority: %s", result.Errors)
	})

	y.clients.browser.Store(&http.Client{Timeout: requestTimeout, Transport: &http.Transport{
		DialContext: y.dialAnyHost, TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true,
	}})
}

// dialAnyHost connects as a browser does to a name that has the addresses of all hosts.
func (y *year) dialAnyHost(ctx context.Context, _, _ string) (net.Conn, error) {
	var addresses []string
	for _, h := range y.hosts {
		addresses = append(addresses, net.JoinHostPort(h.Address.String(), "443"))
	}

	conn, err := cluster.DialAny(ctx, y.machines.Dial, addresses)
	if err == nil {
		noteEdge(ctx, conn)
	}
	return conn, err
}

func (y *year) startClients() {
	y.trustCluster()
	ctx, cancel := context.WithCancel(y.ctx)
	y.clients.cancel = cancel

	for _, service := range shopServices {
		y.clients.repeat(ctx, y.options.Interval, func() { y.visit(ctx, service) })
	}

	// Between events, awaitRecovery watches the status. During one, any alarm is justified, and only silence can be wrong.
	y.clients.repeat(ctx, statusInterval, func() {
		if len(y.judge.Failing()) > 0 {
			_, _ = y.readStatus(ctx) // if no host answers, none says that all is well
		}
	})
}

// visit uses a service once, and tells the judge how that went.
func (y *year) visit(ctx context.Context, service string) {
	sent := time.Now()
	result := make(chan error, 1)
	go func() {
		result <- y.judgeRequest(ctx, service, func(ctx context.Context) error { return y.use(ctx, service) })
	}()

	var err error
	select {
	case err = <-result:
	case <-time.After(slowAnswer):
		y.judge.Delayed(service, sent)
		y.note("clients: %s wait", service)
		err = <-result
	}
	if ctx.Err() != nil {
		return
	}

	changed := y.judge.Answered(service, sent, time.Now(), err == nil)
	switch {
	case err != nil && (changed || time.Since(sent) > slowAnswer):
		y.note("clients: %s fail: %v", service, err)
	case changed:
		y.note("clients: %s work", service)
	}
}

func (y *year) use(ctx context.Context, service string) error {
	sent := time.Now()
	if service == pages {
		version, err := y.clients.request(ctx, http.MethodGet, shopURL+"version", "")
		if err == nil {
			y.judge.Served(version, sent)
		}
		return err
	}

	content := strings.Repeat(fmt.Sprintln(sent.UnixNano()), 300) // more than one block
	id := fmt.Sprintf("%x", sha256.Sum256([]byte(content)))
	_, err := y.clients.request(ctx, http.MethodPut, storeURLs[service]+"/"+id, content)
	if err == nil {
		y.judge.Acknowledged(service, id, time.Now())
	}

	return err
}

// list returns the lines of a page, once it answers.
func (y *year) list(url string) []string {
	var page string
	y.await(func() (err error) {
		page, err = y.clients.request(y.ctx, http.MethodGet, url, "")
		return err
	})
	return strings.Fields(page)
}

// audit checks that the shop has all its data, that the migration has run, and that the worker works.
func (y *year) audit() {
	found := y.result.Measurements
	for service, url := range storeURLs {
		requested := time.Now()
		found[service] = int64(y.judge.Listed(service, y.list(url), requested))
	}

	migrated := slices.Contains(y.list(shopURL+"migrations"), strconv.Itoa(y.deployed.release))
	y.judge.Check(judge.Effective, expect(migrated, "%v was deployed without its migration", y.deployed))

	duplicates := y.list(shopURL + "duplicates")
	y.judge.Check(judge.Available, expect(len(duplicates) == 0, "%d orders were delivered twice", len(duplicates)))

	placed := len(y.list(storeURLs[orders]))
	y.judge.Check(judge.Effective, y.poll(func() error {
		return expect(len(y.list(shopURL+"shipments")) >= placed, "the worker of %v ships no orders", y.deployed)
	}))

	y.note("fully protected, with %d orders, %d uploads and %d articles", found[orders], found[uploads], found[articles])
}

// reportsAreRecent holds if the job that is scheduled for every minute still runs.
func (y *year) reportsAreRecent() error {
	recent := slices.ContainsFunc(y.list(shopURL+"reports"), func(report string) bool {
		seconds, err := strconv.ParseInt(report, 10, 64)
		return err == nil && time.Since(time.Unix(seconds, 0)) < time.Minute
	})
	return expect(recent, "the scheduled job no longer runs")
}
