// Package snapshot elects the owner of each snapshot volume, and maintains its replica set.
//
// The replicas of a group elect its owner as in Raft, with the newest snapshot in the place of the log, and change the
// replica set one member at a time (Schultz et al., "Design and Analysis of a Logless Dynamic Reconfiguration
// Protocol", 2021). Votes and leases travel in datagrams. Each replica also publishes its state in a key of its own;
// these keys spread configs and feed placement and status, but never count as votes. docs/reference/snapshot-volumes.md has the
// safety argument.
package snapshot

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/volumes"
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

// Config holds the controller's dependencies.
type Config struct {
	// Desire sends volumed a command. It may drop it, because commands are repeated.
	Desire func(Desired)
	// Random returns the UID of a new volume.
	Random func() uint64
	// Uplink reports whether the host is connected to its network. It is asked only while the other cells are silent,
	// and must not block.
	Uplink func() bool
}

// Driver is the driver of snapshot volumes on one cell.
type Driver struct {
	host    controller.Host
	volumes *volumes.Controller
	config  Config

	self    wire.CellID
	cluster uint64
	groups  []*group // sorted by name
	next    clock.Instant

	listed               bool          // volumed has reported all its groups
	lost                 clock.Instant // when volumed disconnected
	refusal, policyError string
	cleanupError         string

	room  *uint32                // see volumepb.Host
	rooms map[wire.CellID]uint64 // the same in bytes, as each cell has published it
}

// New returns a driver, which the caller attaches to parent.
func New(host controller.Host, parent *volumes.Controller, config Config) *Driver {
	return &Driver{host: host, volumes: parent, config: config, next: clock.Never}
}

func (c *Driver) search(name string) (int, bool) {
	return slices.BinarySearchFunc(c.groups, name, func(g *group, name string) int { return cmp.Compare(g.name, name) })
}

func (c *Driver) find(name string) *group {
	if i, found := c.search(name); found {
		return c.groups[i]
	}
	return nil
}

// touch returns a group, creating it if necessary, and schedules its next step.
func (c *Driver) touch(name string) *group {
	i, found := c.search(name)
	if !found {
		c.groups = slices.Insert(c.groups, i, &group{Driver: c, name: name})
	}
	c.groups[i].wake(c.host.Now())
	return c.groups[i]
}

// Reset implements controller.Controller. The data on disk outlives a change of cluster.
func (c *Driver) Reset() {
	self := c.host.Self()
	c.self, c.cluster, c.lost = self.ID, self.Cluster, c.host.Now()
	c.rooms = map[wire.CellID]uint64{}
	for _, g := range c.groups {
		*g = group{Driver: c, name: g.name, local: g.local, saved: g.saved, want: g.want}
		g.restart()
	}
	c.ClusterChanged()
}

// ClusterChanged implements controller.Controller.
func (c *Driver) ClusterChanged() {
	for _, g := range c.groups {
		g.wake(c.host.Now())
	}
}

// Republish implements controller.Controller.
func (c *Driver) Republish() { c.ClusterChanged() }

func reportKey(group string, cell wire.CellID) string {
	return fmt.Sprintf("%s%s.rep.%016x", schema.PrefixVolume, group, uint64(cell))
}

func removalKey(group string, uid uint64) string {
	return fmt.Sprintf("%s%s.rm.%016x", schema.PrefixVolume, group, uid)
}

// KeyChanged implements controller.Controller. A key ends in GROUP.KIND.ID. The ID names a volume in a removal marker
// ("rm"), a loss in its record ("loss") and in the operator's verdict on it ("ack"), and a cell in its report ("rep").
func (c *Driver) KeyChanged(_ schema.FamilyID, key []byte) {
	parts := strings.Split(string(key), ".")
	id, err := strconv.ParseUint(parts[len(parts)-1], 16, 64)
	if string(key) == reportKey(hostName, wire.CellID(id)) {
		c.roomChanged(wire.CellID(id))
		return
	}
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

// PlacementChanged implements volumes.Driver.
func (c *Driver) PlacementChanged() { c.ClusterChanged() }

// Deadline implements controller.Controller.
func (c *Driver) Deadline() clock.Instant { return c.next }

// Tick implements controller.Controller.
func (c *Driver) Tick() {
	now := c.host.Now()
	if !c.next.Reached(now) {
		return
	}

	c.next = clock.Never
	c.publishRoom()
	for _, g := range slices.Clone(c.groups) {
		if g.due.Reached(now) {
			g.due = clock.Never
			g.step()
		}
		c.next = min(c.next, g.due)
	}
}

// Sweep implements controller.Controller.
func (c *Driver) Sweep() {
	c.groups = slices.DeleteFunc(c.groups, func(g *group) bool {
		hasKeys := len(g.reports)+len(g.removed)+len(g.losses)+len(g.verdicts) > 0
		isHere := g.local != nil || g.stored()
		return g.demand == nil && !isHere && !hasKeys
	})
	c.publishRoom()
}

// PreparedForRestart reports whether every volume with a replica on this cell can do without it for a while. A follower
// goes by the owner's heartbeats, and does not wait for an owner that is silent.
func (c *Driver) PreparedForRestart() bool {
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
func (c *Driver) Shutdown() (owner bool) {
	for _, g := range c.groups {
		if g.lead != nil {
			g.broadcast(g.saved.Config.members(), message{Kind: kindStop})
			owner = true
		}
	}
	return owner
}

func (c *Driver) member(id wire.CellID) controller.Member {
	m, _ := c.host.Member(id)
	return m
}

// alive reports whether a cell is a member and has not been declared dead.
func (c *Driver) alive(id wire.CellID) bool {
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
func (c *Driver) connected() bool {
	for m := range c.host.Members() {
		if m.ID != c.self && m.InService && !m.Suspected {
			return true
		}
	}
	return c.config.Uplink()
}

func (c *Driver) departed(id wire.CellID) bool {
	m, known := c.host.Member(id)
	forgotten := !known && c.host.Self().Authoritative
	return m.State == schema.Gone || forgotten
}

func (c *Driver) since(t clock.Instant) time.Duration { return c.host.Now().Sub(t) }

// recent reports whether t is set and is less than d in the past.
func (c *Driver) recent(t clock.Instant, d time.Duration) bool { return t != 0 && c.since(t) < d }
