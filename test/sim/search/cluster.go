package search

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/gap"
	"colloid.net/test/sim"
)

const (
	// startTime and stopTime are what each program needs. The Compose files set the latter.
	startTime = time.Second
	stopTime  = 2 * time.Second
	// neighbourStopTime is what the service neighbourKey of another project needs to stop.
	neighbourStopTime = 30 * time.Second
	neighbourKey      = "spread.neighbour"
	// deployTime is the time from the first apply until all services are good.
	deployTime = 28 * time.Second
	// backoffMax is the longest delay before a restart, and bootWait is how long a host looks for the others after its boot.
	backoffMax = time.Minute
	bootWait   = 20 * time.Second
	// writeInterval separates the writes of one command.
	writeInterval = 20 * time.Millisecond
)

// cluster is a simulated cluster with one project, and its operator.
type cluster struct {
	*sim.World
	layout   layout
	hosts    []*host // in the order of layout.roles
	services []*service
	spare    *service

	lastUsed    *host         // by the operator
	busyUntil   time.Duration // the end of the operator's last apply
	waiting     int           // the operator's commands that have yet to begin
	activeUntil time.Duration // the latest decision of a cell, or the latest end of an event
	err         error         // of an operator's command
}

// host is a machine and the events that are in force on it.
type host struct {
	*sim.Node
	events    map[string]int // by verb
	isDrained bool

	backoffEnd time.Duration // of the restart delays that its last fault may have caused
	bootEnd    time.Duration // of its wait for the other hosts
}

func (h *host) has(verbs ...string) bool {
	return slices.ContainsFunc(verbs, func(verb string) bool { return h.events[verb] > 0 })
}

func (h *host) storesWrites() bool { return h.IsOn() && !h.IsShuttingDown() && !h.has("full-disk") }

// canStart reports whether a working version of a service would start on the host.
func (h *host) canStart(s *service) bool {
	isBroken := h.has("kill-runnerd", "half-boot", "cannot-launch", "crash-"+s.name)
	return h.Up() && h.storesWrites() && !isBroken
}

func (h *host) hasFastDisk() bool { return h.storesWrites() && !h.has("slow-disk") }

func (h *host) changeLinks(change func(from, to *sim.Node), others ...*host) {
	for _, other := range others {
		if other != h {
			change(h.Node, other.Node)
			change(other.Node, h.Node)
		}
	}
}

// newCluster returns a signed cluster, as `colloid init` sets it up, with the project loaded but not yet applied.
func newCluster(of Case, trace func(string)) (c *cluster, err error) {
	c = &cluster{layout: layouts[of.Layout]}
	c.services, c.spare, err = loadProject(of.Project)
	if err != nil {
		return nil, err
	}

	options := c.layout.options
	options.Seed, options.Trace = of.Seed, trace
	options.NetworkRange = "10.64.0.0/16"
	c.World = sim.New(options)
	for _, n := range c.Nodes() {
		n.Host().StartDelay = startTime
		c.hosts = append(c.hosts, &host{Node: n, events: map[string]int{}})
	}

	if err := c.Form(time.Minute); err != nil {
		return nil, err
	}
	if !c.RequireSignatures() {
		return nil, c.Failure
	}
	return c, c.Run(3 * time.Second)
}

// deploy applies the project, and gives the hosts their roles.
func (c *cluster) deploy(events []Event) error {
	c.apply(func(*service) bool { return true })
	if slices.ContainsFunc(events, func(e Event) bool { return e.Verb == slowReboot }) {
		c.operate(c.addNeighbour)
	}

	// The first event must not always meet the same phase of the cells' timers.
	wait := deployTime + time.Duration(c.Random().Int64N(int64(3*time.Second)))

	// Only the exit of a steady service opens a gap. Other cases do without that wait, which is a third of their cost.
	if slices.ContainsFunc(events, func(e Event) bool { return verbs[e.Verb].causesExits }) {
		wait += gap.SteadyAfter
	}
	if err := c.Run(wait); err != nil {
		return err
	}

	db := c.service("db")
	home, _ := c.serverOf(db)
	if home == nil {
		return errors.Join(errors.New("the database does not start"), c.err)
	}

	ranking := slices.Insert(home.Orchestrator().Candidates(db.key, 0), 0, home.ID())
	for _, h := range c.hosts {
		ranking = append(ranking, h.ID())
	}
	slices.SortFunc(c.hosts, func(a, b *host) int { return slices.Index(ranking, a.ID()) - slices.Index(ranking, b.ID()) })

	for i, h := range c.hosts {
		c.Tracef("* %s is n%d, %v", c.layout.roles[i], h.Index, h.ID())
	}
	c.lastUsed = nil
	return nil
}

// addNeighbour runs a slow service on every host.
func (c *cluster) addNeighbour(through *host) {
	c.write(through, &service{name: "neighbour", key: neighbourKey, spec: &workload.Spec{
		Runtime: workload.RuntimeOCI, Image: "programs.example/bin/lingers-neighbour:1", Project: "neighbour",
		Replicas: 1, EveryCell: true, StopGraceSeconds: uint16(neighbourStopTime.Seconds()),
	}})
}

// service returns the service with a name from the Compose file, or nil.
func (c *cluster) service(name string) *service {
	if i := slices.IndexFunc(c.services, func(s *service) bool { return s.name == name }); i >= 0 {
		return c.services[i]
	}
	return nil
}

// serviceByKey returns nil for the neighbour.
func (c *cluster) serviceByKey(key string) *service {
	if i := slices.IndexFunc(c.services, func(s *service) bool { return s.key == key }); i >= 0 {
		return c.services[i]
	}
	return nil
}

// requires reports whether a service depends on another, directly or indirectly.
func (c *cluster) requires(s, other *service) bool {
	return slices.ContainsFunc(c.dependenciesOf(s), func(d *service) bool { return d == other || c.requires(d, other) })
}

// dependenciesOf returns the services that a service names in depends_on.
func (c *cluster) dependenciesOf(s *service) []*service {
	return slices.DeleteFunc(slices.Clone(c.services), func(other *service) bool {
		return !slices.ContainsFunc(s.spec.DependsOn, func(d workload.Dependency) bool { return d.Name == schema.WorkloadName(other.key) })
	})
}

func (c *cluster) host(role Role) *host    { return c.hosts[slices.Index(c.layout.roles, role)] }
func (c *cluster) roleOf(h *host) Role     { return c.layout.roles[slices.Index(c.hosts, h)] }
func (c *cluster) following(h *host) *host { return c.hosts[(slices.Index(c.hosts, h)+1)%len(c.hosts)] }

// peersOf returns the other hosts to which a host has a link.
func (c *cluster) peersOf(h *host) []*host {
	return slices.DeleteFunc(slices.Clone(c.hosts), func(other *host) bool { return other == h || !c.Connected(h.Node, other.Node) })
}

func (c *cluster) isInQuorum(h *host) bool {
	return h.storesWrites() && c.layout.hasQuorum(c, h, (*host).storesWrites)
}

// couldBeFast reports whether a host could run a service without waiting for a slow disk.
func (c *cluster) couldBeFast(h *host, s *service) bool {
	return h.hasFastDisk() && h.canStart(s) && c.layout.hasQuorum(c, h, (*host).hasFastDisk)
}

// writesInTime reports whether a service's commits on a host are as fast as they could be. Slow commits have to do if the
// service would wait for a slow disk on every host that is not drained.
func (c *cluster) writesInTime(h *host, s *service) bool {
	if !s.hasVolumes() || h.WritesPromptly(s.spec.VolumeGroup(s.key, 0)) {
		return true
	}

	isFaster := func(other *host) bool { return !other.isDrained && c.couldBeFast(other, s) }
	return c.isInQuorum(h) && !slices.ContainsFunc(c.hosts, isFaster)
}

// entrances returns the hosts at which visitors arrive. DNS records and floating addresses leave a host without meshd, as
// long as another has one.
func (c *cluster) entrances() []*host {
	online := slices.DeleteFunc(slices.Clone(c.hosts), func(h *host) bool { return !h.IsOn() || h.has("outage") })
	if !slices.ContainsFunc(online, (*host).Up) {
		return online
	}
	return slices.DeleteFunc(online, func(h *host) bool { return !h.Up() })
}

// serverOf returns a host on which a visitor reaches a service, and the revision that runs there. The host may be nil.
func (c *cluster) serverOf(s *service) (*host, uint64) { return c.serverFor(s, c.entrances()...) }

// serverFor is like serverOf for the clients on some hosts.
func (c *cluster) serverFor(s *service, clients ...*host) (*host, uint64) {
	for _, h := range c.hosts {
		for _, client := range clients {
			revision := h.ServingTo(client.Node, s.key)
			if revision != 0 && c.hasPath(client, h) && c.writesInTime(h, s) {
				return h, revision
			}
		}
	}
	return nil, 0
}

// hasPath reports whether the cluster network can connect two hosts, if necessary through a third.
func (c *cluster) hasPath(from, to *host) bool {
	relays := func(h *host) bool { return h.IsOn() && c.Connected(h.Node, to.Node) }
	return from == to || c.Connected(from.Node, to.Node) || slices.ContainsFunc(c.peersOf(from), relays)
}

// isUp reports whether a visitor reaches a service, and the service reaches its database.
func (c *cluster) isUp(s *service) bool {
	return slices.ContainsFunc(c.entrances(), func(entrance *host) bool {
		server, _ := c.serverFor(s, entrance)
		if server != nil && s.usesDatabase() {
			server, _ = c.serverFor(c.service("db"), server)
		}
		return server != nil
	})
}

// expectActivity notes that the cluster cannot be at rest before some time from now.
func (c *cluster) expectActivity(d time.Duration) { c.activeUntil = max(c.activeUntil, c.Now()+d) }

// begin lets an event happen, and schedules its end.
func (c *cluster) begin(e Event) {
	c.Tracef("* %v", e)
	c.expectActivity(e.For)
	if e.Host == "" {
		verbs[e.Verb].command(c)
		return
	}

	// Two events of one kind on one host merge into a longer one.
	h := c.host(e.Host)
	h.events[e.Verb]++
	if h.events[e.Verb] == 1 {
		verbs[e.Verb].begin(c, h)
	}
	if e.For > 0 {
		c.After(e.For, func() { c.end(e) })
	}
}

func (c *cluster) end(e Event) {
	c.Tracef("* end of %v", e)
	c.expectActivity(0)

	h := c.host(e.Host)
	h.events[e.Verb]--
	if h.events[e.Verb] == 0 {
		verbs[e.Verb].end(c, h)
	}
	if verbs[e.Verb].cost == costBadHost {
		h.backoffEnd = c.Now() + backoffMax
	}
}

// contact returns a host that would take the operator's commands, or nil. The operator keeps to one host, which stands
// for the way in which the CLI catches up with earlier commands.
func (c *cluster) contact() *host {
	works := func(h *host) bool { return h != nil && h.Up() && c.isInQuorum(h) && h.Cell().Phase() == cell.Active }
	if works(c.lastUsed) {
		return c.lastUsed
	}

	for _, h := range slices.Backward(c.hosts) {
		if works(h) {
			c.lastUsed = h
			return h
		}
	}
	return nil
}

// operate runs an operator's command as soon as a host would take it, and the previous one has finished.
func (c *cluster) operate(command func(*host)) {
	h := c.contact()
	if h == nil || c.Now() < c.busyUntil {
		c.waiting++
		c.After(time.Second, func() {
			c.waiting--
			c.operate(command)
		})
		return
	}

	c.expectActivity(0)
	command(h)
}

// apply writes the services that an edit has changed. As with the CLI, each waits for the dependencies that change with it.
func (c *cluster) apply(edit func(*service) (isChanged bool)) {
	c.operate(func(h *host) {
		c.busyUntil = c.Now() + time.Duration(len(c.services))*writeInterval
		outdated := map[string]uint64{}
		var changed []*service
		for i, s := range c.services {
			if !edit(s) {
				continue
			}

			if stored, exists := h.Cell().Host().Store().Get([]byte(s.key)); exists {
				outdated[schema.WorkloadName(s.key)] = stored.DotDigest()
			}
			for k, dependency := range s.spec.DependsOn {
				s.spec.DependsOn[k].Outdated = outdated[dependency.Name]
			}

			c.notePrerequisites(s, changed)
			changed = append(changed, s)
			s.revisions = append(s.revisions, s.spec.InstanceDigest())
			s.images = append(s.images, s.spec.Image)
			c.After(time.Duration(i)*writeInterval, func() { c.write(h, s) })
		}
	})
}

// notePrerequisites records the revisions for which a new revision of a service has to wait: those that are applied with it.
func (c *cluster) notePrerequisites(s *service, changed []*service) {
	for _, other := range c.dependenciesOf(s) {
		if slices.Contains(changed, other) {
			s.prerequisites = append(s.prerequisites, prerequisite{s.spec.InstanceDigest(), other, len(other.revisions) - 1})
		}
	}
}

func (c *cluster) write(through *host, s *service) {
	value, err := workload.Encode(s.spec)
	if err != nil {
		c.err = err
		return
	}

	through.Set(s.key, value, api.ExpectAny, func(r cell.Response) {
		if r.Status != api.OK {
			c.err = fmt.Errorf("cannot apply %s: %s", s.name, r.Text)
		}
	})
}
