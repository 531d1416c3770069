// Package edged is the HTTP ingress daemon. It follows meshd over the API socket, and keeps its routes and certificates
// while meshd is down.
package edged

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"colloid.net/addons/edged/certs"
	"colloid.net/addons/edged/dnszone"
	"colloid.net/addons/edged/proxy"
	"colloid.net/addons/edged/records"
	"colloid.net/addons/edged/server"
	"colloid.net/internal/policyfile"
	"colloid.net/internal/policyfile/edge"
	"colloid.net/ipc/api"
	"colloid.net/ipc/clusternet"
)

const (
	syncInterval = 50 * time.Millisecond
	// A stopping edge keeps accepting for handover, while VIPs move away from it, and then gives open requests
	// stopGrace. The sum is below the launcher's limit.
	handover, stopGrace = 1500 * time.Millisecond, 3 * time.Second
	// reloadGrace is for the requests of a listener that a policy change replaces.
	reloadGrace = 10 * time.Minute
	// staleAfter is how long meshd may be down before the edge distrusts its routes. An upgrade takes less.
	staleAfter = 2 * time.Minute
	// markerName exists in the state directory while the cluster may list this cell as an edge.
	markerName = "registered"
	// healthPath is answered by the edge itself, for any host.
	healthPath = "/.colloid/health"
)

// listening is the part of the policy that a running server depends on.
type listening struct {
	edge.Listener
	maxConnections int
	clientTimeout  time.Duration
}

// daemon belongs to the follower's goroutine, except for the first group of fields.
type daemon struct {
	proxy          *proxy.Proxy
	certs          *certs.Manager
	file           *policyfile.File[edge.Policy]
	access         chan proxy.Access
	trustedProxies atomic.Pointer[trustedProxies]
	unhealthy      atomic.Bool // the edge is stopping, drained, or lacks a listener or the volumes
	isUseless      atomic.Bool // meshd is down, and the edge can serve no route

	records records.Keeper
	dns     edge.DNS      // from which zones was made
	zones   records.Zones // nil without a provider
	servers map[listening]*server.Server
	// listeners are the sockets of the servers. inherited are those of the previous edged, until this one has routes.
	listeners, inherited sockets

	edge    api.Edge
	routes  []api.Route
	tunnels []netip.Addr // see api.EdgeConfig
	started bool         // has had routes, and so can listen
	shared  bool         // meshd has this edge's secrets
	lost    string

	cell       string    // the ID of this one
	synced     time.Time // when meshd last sent the routes
	isRefusing bool      // the listeners are closed; see followWithoutMeshd

	vacated  []uint16 // see api.EdgeConfig.Vacate
	exchange exchange

	// held has the numbers of held requests by route. Every change is gossiped, so they are sampled once per heartbeat.
	held    map[string]int
	sampled time.Time
}

func newDaemon(options policyfile.Options) *daemon {
	return &daemon{
		proxy: proxy.New(), certs: certs.New(filepath.Join(options.Directory, "accounts")),
		file: policyfile.Open(options, edge.Parse), servers: map[listening]*server.Server{},
		access: make(chan proxy.Access, 4096), inherited: inheritSockets(), listeners: sockets{},
	}
}

// Run serves until ctx is cancelled, or until the policy has no listeners and the cluster knows that.
//
// It also returns after a signal on restart, but then leaves its listening sockets open and the edge in the cluster. The
// caller must execute edged again, with the returned variable in its environment. Otherwise the result is "".
func Run(ctx context.Context, socket string, options policyfile.Options, restart <-chan os.Signal) (variable string) {
	d := newDaemon(options)
	marker := filepath.Join(options.Directory, markerName)
	if _, err := os.Stat(marker); err != nil && d.idle() {
		return ""
	}
	if err := os.WriteFile(marker, nil, 0o600); err != nil {
		slog.Warn("cannot write to the state directory", "error", err)
	}

	following, stop := context.WithCancel(context.Background())
	defer stop()
	defer context.AfterFunc(ctx, func() {
		d.unhealthy.Store(true)
		time.AfterFunc(handover, stop)
	})()

	var isRestarting atomic.Bool
	go func() {
		select {
		case <-restart:
			isRestarting.Store(true)
			stop()
		case <-following.Done():
		}
	}()

	go d.logAccess(following)
	api.Follower{Socket: socket, Interval: syncInterval, Lost: d.disconnected, Read: func(client *api.Client, _ bool) error {
		d.applyPolicy()
		d.edge.Stopping = ctx.Err() != nil
		reported := d.vacated
		err := d.sync(ctx, client)

		// A stop or an update waits for the report, so that must not wait for the next change.
		hasNews := func() bool { return d.proxy.Withdraw() || d.proxy.Settle() || !slices.Equal(reported, d.vacated) }
		for err == nil && hasNews() {
			reported = d.vacated
			err = d.sync(ctx, client)
		}
		if err == nil && d.idle() {
			os.Remove(marker)
			stop()
		}
		return err
	}}.Run(following)
	if isRestarting.Load() && ctx.Err() == nil {
		maps.Copy(d.listeners, d.inherited)
		variable = d.listeners.bequeath()
	}

	var stopped []<-chan struct{}
	for _, s := range d.servers {
		stopped = append(stopped, s.Stop(stopGrace))
	}

	for _, done := range stopped {
		<-done
	}

	d.proxy.SetRoutes(nil)
	if ctx.Err() != nil {
		return "" // it was told to stop while the requests ended
	}

	return variable
}

func (d *daemon) idle() bool { return len(d.file.Policy().Listeners) == 0 && d.file.Err() == nil }

func (d *daemon) disconnected(err error) {
	// Without meshd, the last list of healthy edges grows stale, and would undo the changes of the other edges.
	d.records.Configure(context.Background(), nil, d.dns, api.EdgeConfig{})
	d.shared, d.exchange = false, exchange{}
	if d.lost != err.Error() {
		d.lost = err.Error()
		slog.Warn("cannot follow meshd; keeping the current routes", "error", err)
	}

	d.followWithoutMeshd()
	d.applyPolicy()
}

// followWithoutMeshd keeps visitors away from an edge whose services have moved without its knowledge. A browser tries the next
// address in DNS after a refused connection, but not after an error page.
func (d *daemon) followWithoutMeshd() {
	isStale := d.started && time.Since(d.synced) >= staleAfter
	if isStale {
		d.proxy.DropUnreachable(d.cell, staleAfter)
	}

	d.isUseless.Store(d.proxy.ServesNoRoute())
	mustRefuse := isStale && d.isUseless.Load()
	if mustRefuse && !d.isRefusing {
		slog.Warn("refusing connections", "reason", "meshd is down, and no route has an instance that answers")
	}
	d.isRefusing = mustRefuse
}

// applyPolicy reloads the policy, opens and closes listeners, and describes the result in d.edge.
func (d *daemon) applyPolicy() {
	d.file.Refresh()
	p, problem := d.file.Policy(), d.file.Err()
	d.proxy.HTTPSPort.Store(uint32(p.First(true).Port()))
	d.proxy.WorkloadShare.Store(int64(p.MaxConnections) * 3 / 4)
	d.proxy.HeldMax.Store(int64(p.MaxConnections) / 2)
	d.updateTrust()
	if p.AccessLog {
		d.proxy.AccessLog.Store(&d.access)
	} else {
		d.proxy.AccessLog.Store(nil)
	}

	var desired []listening
	for _, l := range p.Listeners {
		desired = append(desired, listening{l, p.MaxConnections, p.ClientTimeout})
	}

	for l, s := range d.servers {
		isRemoved := !slices.Contains(desired, l) && !d.idle() // Run waits for the last ones
		if isRemoved || d.isRefusing || d.isVacated(l) {
			s.Stop(reloadGrace)
			delete(d.servers, l)
			delete(d.listeners, l.Address)
		}
	}

	edge := api.Edge{DNS: p.DNS.Provider != ""}
	for _, address := range p.PublicAddresses {
		edge.Addresses = append(edge.Addresses, address.String())
	}

	for _, l := range desired {
		if err := d.listen(l); err != nil {
			problem = errors.Join(problem, err)
			edge.Impaired = true
		} else if l.TLS {
			edge.HTTPS = append(edge.HTTPS, l.Address.String())
		} else {
			edge.HTTP = append(edge.HTTP, l.Address.String())
		}
	}

	edge.Up = len(d.servers)+len(d.inherited)+len(d.vacated) > 0
	if problem != nil {
		edge.Problem = strings.ReplaceAll(problem.Error(), "\n", "; ")
		if edge.Problem != d.edge.Problem {
			slog.Error("cannot apply the policy", "error", edge.Problem)
		}
	}

	d.edge = edge
}

func (d *daemon) updateTrust() {
	d.trustedProxies.Store(newTrustedProxies(d.file.Policy(), *d.proxy.Containers.Load(), d.tunnels, &d.proxy.Notices))
}

func (d *daemon) isVacated(l listening) bool { return slices.Contains(d.vacated, l.Address.Port()) }

func (d *daemon) listen(l listening) error {
	mayListen := d.started && !d.isRefusing && !d.isVacated(l)
	if d.servers[l] != nil || !mayListen {
		return nil
	}

	listener, err := d.open(l.Address)
	if err != nil {
		return err
	}

	d.listeners[l.Address] = listener
	options := server.Options{MaxConnections: l.maxConnections, ClientTimeout: l.clientTimeout, Notices: &d.proxy.Notices}
	options.ProxyProtocol = l.ProxyProtocol
	options.TrustOf = func(sender netip.Addr) server.Trust { return d.trustedProxies.Load().trustOf(sender) }
	if l.TLS {
		options.Certificate = d.certs.Certificate
		options.Passthrough = d.proxy
	}

	d.servers[l] = server.Start(listener, d, options)
	slog.Info("listening", "address", l.Address, "tls", l.TLS)
	return nil
}

func (d *daemon) open(address netip.AddrPort) (*net.TCPListener, error) {
	if listener := d.inherited[address]; listener != nil {
		delete(d.inherited, address)
		return listener, nil
	}

	network := "tcp"
	if address.Addr().Is4() {
		network = "tcp4"
	}

	listener, err := net.Listen(network, strings.TrimPrefix(address.String(), "[::]")) // also works without IPv6
	if err != nil {
		return nil, err
	}

	return listener.(*net.TCPListener), nil
}

// sync exchanges this edge's state for the cluster's.
func (d *daemon) sync(ctx context.Context, client *api.Client) error {
	config, err := d.exchange.run(client, d.report())
	if err != nil || len(d.file.Policy().Listeners) == 0 {
		return err
	}

	// A broken policy admits no new hosts. A new route of a known host is admitted, because it may restrict access.
	if d.file.Err() != nil && d.started {
		config.Routes = slices.DeleteFunc(slices.Clone(config.Routes), func(r api.Route) bool {
			return !servesHost(d.routes, r.Host) && r.Kind != api.RouteAuth
		})
	}

	d.cell, d.synced = config.Cell, time.Now()
	d.routes, d.tunnels = config.Routes, config.Tunnels
	d.proxy.Containers.Store(&clusternet.Containers{IPv4: config.RangeIPv4, IPv6: config.RangeIPv6, Neighbours: config.HostNetworks})
	d.updateTrust()
	d.proxy.SetRoutes(config.Routes)
	d.isUseless.Store(false)
	d.followEdges(ctx, config)
	needsMerge := d.certs.Configure(d.file.Policy(), config)

	if needsMerge || !d.shared {
		var all [][]byte
		if err := client.DoJSON(api.CodeEdgeFetch, nil, &all); err != nil {
			return err
		}
		held, _ := json.Marshal(d.certs.Merge(all))
		_, err = client.Do(api.CodeEdgeShare, held)
	}

	// The local certificates come before the first listener, because clients may already be waiting in its queue.
	d.certs.Maintain(ctx)
	if !d.started || d.isRefusing || !slices.Equal(d.vacated, config.Vacate) {
		d.vacated = config.Vacate
		d.started = true
		d.isRefusing = false
		d.applyPolicy()
		d.inherited.close()
	}

	d.shared = err == nil
	if d.shared {
		d.lost = ""
	}

	return err
}

// servesHost reports whether any of some routes gets requests for a host, if only through a wildcard.
func servesHost(routes []api.Route, host string) bool {
	_, parent, _ := strings.Cut(host, ".")
	return slices.ContainsFunc(routes, func(r api.Route) bool { return r.Host == host || r.Host == "*."+parent })
}

// followEdges updates the answer of the health URL, and the records in DNS.
func (d *daemon) followEdges(ctx context.Context, config api.EdgeConfig) {
	isDraining := slices.ContainsFunc(config.Edges, func(e api.Edge) bool { return e.Cell == config.Cell && e.Draining })
	cannotServe := d.edge.Impaired || config.LacksVolumes
	d.unhealthy.Store(isDraining || cannotServe || ctx.Err() != nil)
	if dns := d.file.Policy().DNS; !reflect.DeepEqual(dns, d.dns) {
		d.dns = dns
		d.zones = nil
		if dns.Provider != "" {
			d.zones = dnszone.New(dns, nil)
		}
	}

	d.records.Configure(ctx, d.zones, d.dns, config)
}

func (d *daemon) report() []byte {
	report := api.EdgeReport{Edge: d.edge, CA: d.certs.CA(), Routes: map[string]api.RouteReport{}}
	report.Tunnels, report.Vacated = d.file.Policy().TrustedWorkloads, d.vacated

	isSampling := time.Since(d.sampled) >= api.WatchHeartbeat*9/10 // the previous heartbeat may have been late
	if isSampling {
		d.held, d.sampled = map[string]int{}, time.Now()
	}

	for _, route := range d.routes {
		r, _ := d.proxy.Report(route.Name())
		if isSampling {
			d.held[route.Name()] = r.Held
		}
		r.Held = d.held[route.Name()]

		if route.TLS != "none" {
			var err error
			r.Expires, r.Retried, err = d.certs.Status(route.Host)
			if err != nil {
				r.Error = fmt.Sprintf("%.1000s", err)
				r.NeedsDNS = errors.As(err, new(certs.DNSError))
			}
			if stray, ok := errors.AsType[certs.StrayRecordError](err); ok {
				r.StrayRecord = stray.Address.String()
			}
		}
		report.Routes[route.Name()] = r
	}

	for _, n := range d.proxy.Notices.List() {
		report.Warnings = append(report.Warnings, api.AlarmEdgeDegraded.Warning(n.Text, n.Hint))
	}

	if problem := d.records.Problem(); problem != "" && report.Edge.Problem == "" {
		report.Edge.OnlyRecords = true
		report.Edge.Problem = "DNS: " + strings.ReplaceAll(problem, "\n", "; ")
	}

	encoded, _ := json.Marshal(report)
	return encoded
}

func (d *daemon) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == healthPath {
		d.serveHealth(w)
		return
	}

	d.trustedProxies.Load().warnOfCloudflare(r, &d.proxy.Notices)

	// An own proxy answers its own challenges, which must not wait for an answer from another edge.
	if token, ok := strings.CutPrefix(r.URL.Path, "/.well-known/acme-challenge/"); ok && !d.proxy.IsForOwnProxy(r) {
		if answer := d.certs.Answer(r.Context(), proxy.Hostname(r.Host), token); answer != "" {
			w.Header().Set("Content-Type", "text/plain")
			w.WriteHeader(http.StatusOK)
			_, _ = io.WriteString(w, answer)
			return
		}
	}

	d.proxy.ServeHTTP(w, r)
}

// serveHealth tells a load balancer whether to send new clients.
func (d *daemon) serveHealth(w http.ResponseWriter) {
	w.Header().Set("Cache-Control", "no-store")
	if d.unhealthy.Load() || d.isUseless.Load() {
		http.Error(w, "not taking new clients", http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("Content-Type", "text/plain")
	w.WriteHeader(http.StatusOK)
	_, _ = io.WriteString(w, "ok\n")
}

func (d *daemon) logAccess(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case a := <-d.access:
			fields := []any{"client", a.Client, "method", a.Method, "host", a.Host, "path", a.Path, "protocol", a.Protocol,
				"status", a.Status, "bytes", a.Bytes, "duration", a.Duration.Round(time.Microsecond)}
			if a.Err != nil {
				fields = append(fields, "error", a.Err)
			}
			if n := d.proxy.Unlogged.Swap(0); n > 0 {
				fields = append(fields, "dropped_lines", n)
			}

			slog.Info("request", fields...)
		}
	}
}
