// Package snapshot decides which cell owns each volume group and which cells replicate it.
//
// The replicas of a group elect its owner as in Raft, with the newest snapshot in the place of the log, and change the
// replica set one member at a time (Schultz et al., "Design and Analysis of a Logless Dynamic Reconfiguration
// Protocol", 2021). Votes and leases travel in datagrams. Each replica also publishes its state in a key of its own;
// these keys spread configs and feed placement and status, but never count as votes. docs/design/volumes.md has the
// safety argument.
package snapshot

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// HelperName is the name of the helper that stores volumes.
const HelperName = "volumed"

const (
	answerTimeout     = 4 * time.Second // after which a cell that has sent nothing counts as silent
	heartbeatInterval = 500 * time.Millisecond
	electionTimeout   = 3 * time.Second
	bootGrace         = 15 * time.Second // for an owner that was stopped, or is booting after the same outage
	silenceMax        = 20 * time.Second // before replacing an owner that is alive but has lost its majority
	betterReplicaWait = 30 * time.Second // with ap, for a replica that has the committed snapshot
	rebuildDelay      = time.Minute      // before replacing a replica that is down or failing
	retireDelay       = 10 * time.Second
	groupsMax         = 1 << 16
)

// Workloads is the controller's view of the orchestrator.
type Workloads interface {
	// Generation changes whenever the results of the other methods may have changed.
	Generation() uint64
	// Workloads yields the workloads that need snapshot volumes, by key. The caller of New filters out the others.
	Workloads() iter.Seq2[string, *workload.Spec]
	// Target returns the cell on which a replica should run, or 0.
	Target(key string, slot uint16) wire.CellID
	// Candidates returns the live cells that could run a replica, best first.
	Candidates(key string, slot uint16) []wire.CellID
	// VolumeChanged reports that the result of Owner or Gate has changed for the replicas that use a volume.
	VolumeChanged(name string)
}

// Config holds the controller's dependencies.
type Config struct {
	// Desire sends volumed a command. It may drop it, because commands are repeated.
	Desire func(Desired)
	// Random returns the UID of a new volume.
	Random func() uint64
	// Uplink reports whether the host is connected to its network. It is asked only while the other cells are silent,
	// and must not block.
	Uplink func() bool
	// IsTaken, if set, reports whether a volume of another kind has the data of the volume with a name.
	IsTaken func(name string) bool
}

// Controller is the volume controller of one cell.
type Controller struct {
	host      controller.Host
	workloads Workloads
	config    Config

	self       wire.CellID
	cluster    uint64
	groups     []*group // sorted by name
	specs      map[string]*workload.Spec
	generation uint64
	next       clock.Instant

	listed               bool          // volumed has reported all its groups
	lost                 clock.Instant // when volumed disconnected
	refusal, policyError string
}

// New returns a controller, which the caller registers with the cell.
func New(host controller.Host, workloads Workloads, config Config) *Controller {
	return &Controller{host: host, workloads: workloads, config: config, next: clock.Never}
}

// Registration describes the controller to the cell.
func (c *Controller) Registration() controller.Registration {
	return controller.Registration{
		Controller: c,
		Validate:   c.validate,
		Families:   []schema.FamilyID{schema.FamilyVolume},
		Commands:   map[api.Code]controller.Command{api.CodeVolume: c.command},
		Datagrams:  map[wire.Type]func(wire.CellID, []byte){wire.TypeVolume: c.receive},
	}
}

func (c *Controller) search(name string) (int, bool) {
	return slices.BinarySearchFunc(c.groups, name, func(g *group, name string) int { return cmp.Compare(g.name, name) })
}

func (c *Controller) find(name string) *group {
	if i, found := c.search(name); found {
		return c.groups[i]
	}
	return nil
}

// touch returns a group, creating it if necessary, and schedules its next step.
func (c *Controller) touch(name string) *group {
	i, found := c.search(name)
	if !found {
		c.groups = slices.Insert(c.groups, i, &group{Controller: c, name: name})
	}
	c.groups[i].wake(c.host.Now())
	return c.groups[i]
}

// Reset implements controller.Controller. The data on disk outlives a change of cluster.
func (c *Controller) Reset() {
	self := c.host.Self()
	c.self, c.cluster, c.specs, c.lost = self.ID, self.Cluster, nil, c.host.Now()
	for _, g := range c.groups {
		*g = group{Controller: c, name: g.name, local: g.local, saved: g.saved, want: g.want}
		g.restart()
	}
	c.ClusterChanged()
}

// ClusterChanged implements controller.Controller.
func (c *Controller) ClusterChanged() {
	for _, g := range c.groups {
		g.wake(c.host.Now())
	}
}

// Republish implements controller.Controller.
func (c *Controller) Republish() { c.ClusterChanged() }

func reportKey(group string, cell wire.CellID) string {
	return fmt.Sprintf("%s%s.rep.%016x", schema.PrefixVolume, group, uint64(cell))
}

func removalKey(group string, uid uint64) string {
	return fmt.Sprintf("%s%s.rm.%016x", schema.PrefixVolume, group, uid)
}

// KeyChanged implements controller.Controller. A key ends in GROUP.KIND.ID. The ID names a volume in a removal marker
// ("rm"), a loss in its record ("loss") and in the operator's verdict on it ("ack"), and a cell in its report ("rep").
func (c *Controller) KeyChanged(_ schema.FamilyID, key []byte) {
	parts := strings.Split(string(key), ".")
	id, err := strconv.ParseUint(parts[len(parts)-1], 16, 64)
	if len(parts) != 4 || err != nil || !workload.ValidVolumeGroup(parts[1]) {
		return
	}

	g := c.touch(parts[1])
	value, exists := c.host.Value(string(key))
	switch parts[2] {
	case "rm":
		// A removal is permanent, so the absence of its marker undoes nothing.
		if exists && !g.isRemoved(id) {
			g.removed = append(g.removed, id)
		}
	case "loss":
		g.lossChanged(id, value)
	case "ack":
		g.verdictChanged(id, value)
	case "rep":
		e := evidence{cell: wire.CellID(id)}
		e.problem, _ = decode(value, &e.report) // an unreadable report still shows that the volume exists
		g.reports = slices.DeleteFunc(g.reports, func(old evidence) bool { return old.cell == e.cell })
		if exists {
			g.reports = append(g.reports, e)
			slices.SortFunc(g.reports, func(a, b evidence) int { return cmp.Compare(a.cell, b.cell) })
		}
	}

	// A cell that is down cannot withdraw its report of a removed volume, which must not block a new one.
	g.reports = slices.DeleteFunc(g.reports, func(e evidence) bool { return g.isRemoved(e.Config.UID) })
}

// Deadline implements controller.Controller.
func (c *Controller) Deadline() clock.Instant {
	if c.generation != c.workloads.Generation() {
		return c.host.Now()
	}
	return c.next
}

// Tick implements controller.Controller.
func (c *Controller) Tick() {
	if c.generation != c.workloads.Generation() {
		c.generation = c.workloads.Generation()
		c.readWorkloads()
	}

	now := c.host.Now()
	if !c.next.Reached(now) {
		return
	}

	c.next = clock.Never
	for _, g := range slices.Clone(c.groups) {
		if g.due.Reached(now) {
			g.due = clock.Never
			g.step()
		}
		c.next = min(c.next, g.due)
	}
}

// Sweep implements controller.Controller.
func (c *Controller) Sweep() {
	c.groups = slices.DeleteFunc(c.groups, func(g *group) bool {
		hasKeys := len(g.reports)+len(g.removed)+len(g.losses)+len(g.verdicts) > 0
		isHere := g.local != nil || g.stored()
		return g.demand == nil && !isHere && !hasKeys
	})
}

// PreparedForRestart reports whether every volume with a replica on this cell can do without it for a while. A follower
// goes by the owner's heartbeats, and does not wait for an owner that is silent.
func (c *Controller) PreparedForRestart() bool {
	return !slices.ContainsFunc(c.groups, func(g *group) bool {
		if g.lead != nil {
			return !g.lead.prepared()
		}
		isFollower := g.want.Config.has(c.self) && g.beat.Kind != 0
		return isFollower && c.recent(g.heard, answerTimeout) && !g.beat.Prepared
	})
}

// Shutdown asks the replicas to delay a takeover, in case meshd is started again. It reports whether this cell owns a
// volume.
func (c *Controller) Shutdown() (owner bool) {
	for _, g := range c.groups {
		if g.lead != nil {
			g.broadcast(g.saved.Config.members(), message{Kind: kindStop})
			owner = true
		}
	}
	return owner
}

func (c *Controller) member(id wire.CellID) controller.Member {
	m, _ := c.host.Member(id)
	return m
}

// alive reports whether a cell is a member and has not been declared dead.
func (c *Controller) alive(id wire.CellID) bool {
	m := c.member(id)
	if id == c.self {
		return true
	}
	notDead := m.State != 0 && m.State < schema.Dead
	// A cell that is out of service, such as a degraded one, counts only while it answers probes.
	responds := m.InService || !m.Suspected
	return notDead && responds && c.host.Authority().Admitted(id)
}

// connected reports whether this cell reaches another one, or at least its own network. A cell that reaches neither
// is the one that was unplugged.
func (c *Controller) connected() bool {
	for m := range c.host.Members() {
		if m.ID != c.self && m.InService && !m.Suspected {
			return true
		}
	}
	return c.config.Uplink()
}

func (c *Controller) departed(id wire.CellID) bool {
	m, known := c.host.Member(id)
	forgotten := !known && c.host.Self().Authoritative
	return m.State == schema.Gone || forgotten
}

func (c *Controller) since(t clock.Instant) time.Duration { return c.host.Now().Sub(t) }

// recent reports whether t is set and is less than d in the past.
func (c *Controller) recent(t clock.Instant, d time.Duration) bool { return t != 0 && c.since(t) < d }
