package records

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"colloid.net/addons/edged/dnszone"
	"colloid.net/internal/policyfile/edge"
	"colloid.net/ipc/api"
)

const (
	// turnDelay is how long an edge leaves a change to each edge that is ranked before it.
	turnDelay = 3 * time.Second
	// suspicionDelay is how long a cell must be silent before its edge is withdrawn, unless it is declared dead earlier.
	suspicionDelay = 2 * time.Second
	// recheckDelay follows a change or a failure. An update replaces a whole record set, so two edges that write at once
	// can undo each other's change.
	recheckDelay = 10 * time.Second
	// auditInterval is how often the zone is read without a reason, to repair the changes of others.
	auditInterval = 5 * time.Minute
)

// tunnelSuffix ends the CNAME of a host that is served through a Cloudflare tunnel.
const tunnelSuffix = ".cfargotunnel.com"

// Zones is the provider of DNS records; see dnszone.Client.
type Zones interface {
	Get(ctx context.Context, zone string, names []string) ([]dnszone.Record, error)
	Add(context.Context, dnszone.Record) error
	Remove(context.Context, dnszone.Record) error
	Update(context.Context, []dnszone.Record) error
}

// goal is the desired state. With the zero value, the edge changes nothing.
type goal struct {
	cluster string
	hosts   map[string][]string // by zone, sorted
	healthy []netip.Addr        // sorted
	// untouched addresses are neither added nor removed: those of edges that have only just returned, and this edge's own
	// while others can add them. Only the others know whether it keeps failing.
	untouched []netip.Addr
	known     []netip.Addr // of all edges

	predecessor string // see edge.DNS

	hasSuspect    bool // the cell of an edge has only just gone silent
	updates       bool // it applies its policy to existing records; only one edge does, because their policies may differ
	updatesSingly bool // the provider can update one record without the others of its name

	self   string  // cell ID
	isTied bool    // this edge reaches exactly half of the cells; see challenge.go
	rivals []rival // only if isTied
}

// Keeper maintains the records in the background. It is safe for concurrent use.
type Keeper struct {
	mutex   sync.Mutex
	goal    goal
	zones   Zones
	stop    context.CancelFunc // ends the work on goal
	problem string
}

// Configure sets the provider and the cluster's state. Work on an earlier state stops at once. The keeper then leaves
// the DNS records alone if zones is nil, or if the edge reaches less than half of the cells: such an edge cannot tell
// the others' failure from its own.
func (k *Keeper) Configure(ctx context.Context, zones Zones, dns edge.DNS, config api.EdgeConfig) {
	var next goal
	rank := 0
	if zones != nil && (config.Majority || config.Half) {
		next, rank = goalOf(dns, config)
	}

	k.mutex.Lock()
	defer k.mutex.Unlock()

	if zones == k.zones && reflect.DeepEqual(next, k.goal) {
		return
	}
	if k.stop != nil {
		k.stop()
	}

	k.goal = next
	k.zones = zones
	if len(next.hosts) == 0 { // no records to keep
		k.problem = ""
		return
	}

	ctx, k.stop = context.WithCancel(ctx)
	go k.pursue(ctx, zones, next, time.Duration(rank)*turnDelay)
}

// goalOf returns the desired records, and the number of edges that should make a change before this one.
func goalOf(dns edge.DNS, config api.EdgeConfig) (g goal, rank int) {
	hasOtherWriter := slices.ContainsFunc(config.Edges, func(e api.Edge) bool { return isWriter(e) && e.Cell != config.Cell })
	for _, edge := range config.Edges {
		addresses := addressesOf(edge)
		g.known = append(g.known, addresses...)
		g.hasSuspect = g.hasSuspect || edge.Suspected
		isSelf := edge.Cell == config.Cell

		isSilent := !isSelf && (!edge.Up || edge.Suspected)
		switch {
		case isSilent && config.Half && edge.DNS:
			// In an even split, the silent edge may be serving the other half. A challenge finds out.
			g.rivals = append(g.rivals, rival{edge.Cell, addresses})
		case isSilent && config.Half:
			g.untouched = append(g.untouched, addresses...) // it could not answer a challenge
		case isSilent || !edge.Healthy():
			// Its addresses are known but not healthy, so they are withdrawn.
		case edge.Unstable || (isSelf && hasOtherWriter):
			// An edge that keeps failing must not be added back, and only the other edges can tell whether this one does.
			g.untouched = append(g.untouched, addresses...)
		default:
			g.healthy = append(g.healthy, addresses...)
		}
	}

	if len(g.known) == 0 {
		return goal{}, 0 // the provider serves only DNS-01
	}

	slices.SortFunc(g.healthy, netip.Addr.Compare)
	g.healthy = slices.Compact(g.healthy)
	g.cluster = fmt.Sprintf("%016x", config.Cluster)
	g.predecessor = dns.Predecessor
	g.updatesSingly = dns.Provider == edge.ProviderCloudflare
	g.self = config.Cell
	g.isTied = config.Half
	g.hosts = hostsByZone(dns, config)
	rank, isSelfWriter := rankOf(config)

	// The edges' policies may differ, so only the first writer updates records. In an even split, each half has a first one.
	g.updates = isSelfWriter && rank == 0 && !g.isTied
	return g, rank
}

// isWriter reports whether an edge has a DNS provider and is fit to change records.
func isWriter(e api.Edge) bool {
	isSteady := !e.Unstable && !e.Suspected
	return e.DNS && e.Healthy() && isSteady
}

// rankOf returns the number of writers whose turn comes before this edge's. Writers take turns in the order of their IDs,
// and an edge that is not a writer comes after all of them.
func rankOf(config api.EdgeConfig) (rank int, isSelfWriter bool) {
	isSelfWriter = slices.ContainsFunc(config.Edges, func(e api.Edge) bool { return isWriter(e) && e.Cell == config.Cell })
	for _, edge := range config.Edges {
		if isWriter(edge) && (edge.Cell < config.Cell || !isSelfWriter) {
			rank++
		}
	}
	return rank, isSelfWriter
}

// hostsByZone returns the routes' host names that lie in a zone of host policy.
func hostsByZone(dns edge.DNS, config api.EdgeConfig) map[string][]string {
	hosts := map[string][]string{}
	for _, route := range config.Routes { // sorted by name
		if zone := dns.ZoneOf(route.Host); zone != "" && !slices.Contains(hosts[zone], route.Host) {
			hosts[zone] = append(hosts[zone], route.Host)
		}
	}
	return hosts
}

func addressesOf(edge api.Edge) (addresses []netip.Addr) {
	for _, text := range edge.Addresses {
		if address, err := netip.ParseAddr(text); err == nil && address.Zone() == "" {
			addresses = append(addresses, address.Unmap())
		}
	}
	return addresses
}

// Problem returns why the records are not as they should be, or "".
func (k *Keeper) Problem() string {
	k.mutex.Lock()
	defer k.mutex.Unlock()
	return k.problem
}

// pursue keeps the zones in line with a goal until ctx is cancelled. delay is the time left to the edges ranked before
// this one.
func (k *Keeper) pursue(ctx context.Context, zones Zones, g goal, delay time.Duration) {
	wait, open := delay, challenges{}
	if g.isTied {
		wait = 0 // an answer to a challenge cannot wait, and no other edge can give it
	} else if g.hasSuspect {
		wait += suspicionDelay
	}

	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(wait):
		}

		p := pass{zones: zones, goal: g, challenges: open}
		for _, zone := range slices.Sorted(maps.Keys(g.hosts)) {
			p.reconcile(ctx, zone)
		}

		k.setProblem(ctx, errors.Join(p.problems...))
		switch {
		case g.isTied:
			wait = tiePollInterval
		case p.recheck:
			wait = recheckDelay + delay
		default:
			wait = auditInterval + delay
		}
	}
}

// setProblem records the result of a pass, and logs a problem when it is new.
func (k *Keeper) setProblem(ctx context.Context, err error) {
	k.mutex.Lock()
	defer k.mutex.Unlock()

	if ctx.Err() != nil {
		return // the goal has changed
	}

	problem := ""
	if err != nil {
		problem = err.Error()
	}
	if problem != "" && problem != k.problem {
		slog.Error("cannot keep the DNS records", "error", problem)
	}

	k.problem = problem
}

// pass compares the zones with a goal once.
type pass struct {
	zones      Zones
	goal       goal
	challenges challenges
	problems   []error
	recheck    bool // a record was changed, or could not be
}

func (p *pass) fail(err error) {
	p.problems = slices.Insert(p.problems, 0, err) // status shows only the start of a long list
	p.recheck = true
}

// reconcile reads a zone, settles its challenges, and changes the records of each host name as the goal requires.
func (p *pass) reconcile(ctx context.Context, zone string) {
	names := []string{challengeName(zone)}
	for _, host := range p.goal.hosts[zone] {
		names = append(names, host, markerName(host))
	}

	readAt := time.Now()
	var spared []netip.Addr
	found, err := p.zones.Get(ctx, zone, names)
	if err == nil {
		spared, err = p.arbitrate(ctx, zone, found, readAt)
	}

	if err != nil {
		// While the provider fails, a rival cannot answer either, so its time starts again.
		maps.DeleteFunc(p.challenges, func(r dnszone.Record, _ time.Time) bool { return r.Name == challengeName(zone) })
		p.fail(err)
		return
	}

	g := p.goal
	g.untouched = slices.Concat(g.untouched, spared)
	for _, host := range p.goal.hosts[zone] {
		h := readHost(host, p.goal.cluster, found)
		if h.target != host && g.manages(h.target) {
			continue // a CNAME of a managed name fails over with it
		}
		if strings.HasSuffix(h.target, tunnelSuffix) {
			continue // its visitors come through a tunnel, and need no address
		}

		inherited := g.inherit(host, &h, found)
		if text := unmanaged(host, h); text != "" {
			p.problems = append(p.problems, errors.New(text))
		}

		changes := append(inherited, g.plan(host, h)...)
		err := p.apply(ctx, changes)

		// After a change, the next pass updates the records. But a full zone must not keep them off the proxy.
		isSettled := len(changes) == 0 || (err != nil && g.updatesSingly)
		if isSettled && g.updates {
			err = errors.Join(err, p.update(ctx, host, h, found))
		}
		if err != nil {
			p.fail(err)
		}
	}
}

// update applies a changed dns_ttl or proxy status. Where a set of records has one lifetime, a host that has any foreign
// record is left alone.
func (p *pass) update(ctx context.Context, host string, h hostRecords, found []dnszone.Record) error {
	if unmanaged(host, h) != "" && !p.goal.updatesSingly {
		return nil
	}

	for _, kind := range []string{"A", "AAAA"} {
		set := slices.DeleteFunc(slices.Clone(found), func(r dnszone.Record) bool {
			address, _ := netip.ParseAddr(r.Data)
			return r.Name != host || r.Type != kind || !slices.Contains(h.marked, address)
		})
		if !slices.ContainsFunc(set, func(r dnszone.Record) bool { return r.IsOutdated }) {
			continue
		}

		p.recheck = true
		if err := p.zones.Update(ctx, set); err != nil {
			return err
		}

		slog.Info("updated DNS records", "name", host, "type", kind)
	}

	return nil
}

// apply makes the changes in order, and stops at the first that fails.
func (p *pass) apply(ctx context.Context, changes []change) error {
	for _, c := range changes {
		p.recheck = true
		action, verb := p.zones.Remove, "removed"
		if c.add {
			action, verb = p.zones.Add, "added"
		}
		if err := action(ctx, c.record); err != nil {
			return err
		}
		if strings.HasPrefix(c.record.Name, challengeName("")) {
			continue // these come and go for as long as a split lasts
		}

		slog.Info(verb+" a DNS record", "name", c.record.Name, "type", c.record.Type, "data", c.record.Data)
	}

	return nil
}
