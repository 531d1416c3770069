package snapshot

import (
	"encoding/binary"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/volumes"
)

// Role is what volumed does with a group. The values are those of volumepb.Role.
type Role uint8

// Roles.
const (
	Hold Role = iota
	Own
	Seal
	Follow
	Retire
	Delete
)

// Unchanged is the value of Desired.Lease that leaves the current lease as it is.
const Unchanged clock.Instant = -1

// Desired is a command to volumed. volumepb.Desired documents the fields.
type Desired struct {
	Group string
	UID   uint64 // tells volumes of one name apart; also in State
	Role  Role
	State string
	Lease clock.Instant
	Ballot
	Create, Stage     bool
	Target, Committed [32]byte
	Source            wire.CellID
	Request           uint64
	Replicas          [replicasMax]wire.CellID // without this cell; zeros are unused
	Settings          *volumes.Settings        // nil while no workload uses the group
}

// Local is volumed's report on a group. volumepb.Status documents the fields.
type Local struct {
	Group                       string
	State                       string
	Head                        Snapshot
	Open, Served                uint64
	Lease                       clock.Instant
	Captured                    int64
	Absent, Staged, Used        bool
	Replacing, Damaged          bool
	Pristine, Closing, Strained bool
	AtRest                      bool
	Branches                    uint16
	Problem                     string
}

// HelperDisconnected forgets volumed's state. The leases of this cell run out unless volumed returns.
func (c *Driver) HelperDisconnected() {
	if c.listed {
		c.listed, c.lost = false, c.host.Now()
	}
	for _, g := range c.groups {
		g.local, g.saved, g.want, g.sent = nil, durable{}, durable{}, Desired{}
		g.restart()
	}
	c.ClusterChanged()
}

// HelperListed reports that volumed has sent all its groups. refusal is the reason why it accepts no new ones.
func (c *Driver) HelperListed(refusal, policyError, cleanupError string) {
	c.listed, c.refusal, c.policyError = true, refusal, policyError
	c.cleanupError = cleanupError
	c.ClusterChanged()
}

// HelperStatus handles volumed's report on one group.
func (c *Driver) HelperStatus(l Local) {
	g := c.touch(l.Group)
	g.local = &l
	g.saved = durable{}
	if l.Absent {
		g.local, g.want = nil, durable{}
		g.restart()
		return
	}

	decode([]byte(l.State), &g.saved)
	if c.listed {
		return
	}

	// During volumed's first listing, the saved state is where this cell continues.
	g.restart()
	g.want = g.saved
	if !g.stored() && l.Head.Number != 0 {
		// The data has lost its state. Treating it like a volume of another cluster keeps it until an operator decides.
		// Its UID is made from the snapshot's ID. The low bit is set because stored takes a UID of 0 for no volume.
		g.want.Config.UID = binary.BigEndian.Uint64(l.Head.ID[:]) | 1
	}
}

// desired returns the command that follows from the group's state.
func (g *group) desired() Desired {
	cfg := &g.want.Config
	d := Desired{Group: g.name, UID: cfg.UID, State: string(encode(&g.want, "")), Ballot: cfg.Ballot}
	for i, id := range cfg.members() {
		if id != g.self {
			d.Replicas[i] = id
		}
	}

	if g.demand != nil {
		d.Settings = &g.demand.Settings
	}

	owner := g.reportOf(cfg.Owner)
	ownerConfirms := owner.Stable && owner.Config == *cfg
	switch {
	case g.local == nil:
		// volumed does not have the group yet. The role stays Hold, so it only saves the state.
	case g.isRemoved(cfg.UID):
		d.Role = Delete
	case g.lead != nil:
		g.lead.command(&d)
	case cfg.Owner == g.self && !g.unfit():
		// This cell is the owner, but has yet to win or save its epoch. Running instances keep the lease that they have.
		d.Lease = Unchanged
	case cfg.Owner == g.self || !g.existsInCluster(cfg):
		// An owner that lacks its data, or a volume of another cluster, has no owner to follow. It holds what it has.
	case !cfg.has(g.self) && g.since(g.heard) > retireDelay && ownerConfirms:
		// This cell is no longer a replica, and the owner reports that the config without it is stable.
		d.Role, d.Target = Retire, owner.Head.ID
	default:
		d.Role = Follow
		g.follow(&d)
	}

	return d
}

// follow fills in the command for a replica that is not the owner: the snapshot to copy (Target), the cell to copy it from
// if that is not the owner (Source), and whether to unpack it because this cell is about to become the owner (Stage).
func (g *group) follow(d *Desired) {
	if g.preparesTakeover() {
		d.Stage = true
		if better := g.betterReplica(); better.cell != 0 {
			d.Target, d.Source = better.Head.ID, better.cell
			return
		}

		// Without a Target, volumed unpacks the head that it has. With one, it unpacks nothing until it has copied it.
		// So the heartbeats are ignored if the owner is unavailable or volumed reports a problem, such as a failed
		// copy: an owner that can send but not receive keeps announcing snapshots that cannot be copied.
		if !g.available(g.want.Config.Owner) || g.local.Problem != "" {
			return
		}
	}

	// The rest follows the owner's heartbeat, so it needs a recent one of this epoch.
	if g.beat.Config.Ballot != g.want.Config.Ballot || !g.recent(g.beatAt, answerTimeout) {
		return
	}
	if g.beat.Staged { // this cell is the target of a planned move
		d.Stage = true
	}

	// A deposed owner that may get the volume back copies nothing, so that it keeps its live directory.
	if !g.beat.Keep && g.head().before(g.beat.Head.Position) {
		d.Target = g.beat.Head.ID
	}
}
