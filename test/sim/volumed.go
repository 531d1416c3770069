package sim

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/volumes/snapshot"
	"colloid.net/volumed/blockd/store"
)

const volumedInterval = 50 * time.Millisecond

// content is the data of a volume: the last write and everything before it. nil is empty.
type content struct {
	previous *content
	writes   int
	ancestor *content // one that it is known to include, which saves walking back at every write
}

func (c *content) includes(other *content) bool {
	if c != nil && c.ancestor == other {
		return true
	}

	for c != nil && other != nil && c.writes > other.writes {
		c = c.previous
	}
	return other == nil || c == other
}

type volumeSnapshot struct {
	snapshot.Snapshot
	data *content
}

// volumeHistory records the writes and snapshots of all volumes, for the ownership checks.
type volumeHistory struct {
	snapshots []volumeSnapshot // the ID is the index plus one
	groups    map[string]*groupHistory
	byUID     map[uint64]*groupHistory
}

type groupHistory struct {
	cluster   uint64 // in which it was created
	committed volumeSnapshot
	last      *content // the latest write
	ballot    snapshot.Ballot
	at        time.Duration
	lossy     int // changes of writer that lost writes

	owner wire.CellID // the cell that has served it last, or 0
	epoch uint64      // of that owner; a term for a synchronous volume

	// Only synchronous volumes have these.
	acknowledged uint64 // the counter
	members      []store.Member
	ticket       store.Ticket
}

func (h *volumeHistory) snapshot(id [32]byte) volumeSnapshot {
	if n := binary.BigEndian.Uint64(id[:]); n != 0 {
		return h.snapshots[n-1]
	}
	return volumeSnapshot{}
}

func (h *volumeHistory) group(name string) *groupHistory {
	if h.groups == nil {
		h.groups = map[string]*groupHistory{}
	}
	if h.groups[name] == nil {
		h.groups[name] = &groupHistory{}
	}
	return h.groups[name]
}

// of returns the history of the volume that a cell of a cluster has. The volumes that one cluster creates under one name
// share a history, so that a second creation is caught. A cell that has left may create an unrelated one of that name.
func (h *volumeHistory) of(name string, uid, cluster uint64) *groupHistory {
	if known := h.byUID[uid]; known != nil {
		return known
	}
	if uid == 0 {
		return h.group(name)
	}

	history := h.in(name, cluster)
	history.cluster = cluster
	if h.byUID == nil {
		h.byUID = map[uint64]*groupHistory{}
	}

	h.byUID[uid] = history
	return history
}

// in returns the history of the volume that a cluster has, or will have, under a name.
func (h *volumeHistory) in(name string, cluster uint64) *groupHistory {
	if history := h.group(name); history.cluster == 0 || history.cluster == cluster {
		return history
	}
	return h.group(fmt.Sprint(name, " of ", cluster))
}

// noteOwner records that a machine serves the volume, unless it has been deposed.
func (h *groupHistory) noteOwner(n *Node, epoch uint64) (isLatest bool) {
	if epoch >= h.epoch {
		h.owner, h.epoch = n.ID(), epoch
	}
	return epoch == h.epoch
}

// volumed models the helper and the shims of one machine. Every running instance writes whenever it is not fenced.
type volumed struct {
	node      *Node
	groups    []*volumeCopy
	down      bool
	unplugged bool // the machine has no uplink
	stuck     bool // it cannot store snapshots, as with a full disk
	run       int  // run number of the connected meshd, or 0

	isScheduled bool // a step is pending
}

type volumeCopy struct {
	snapshot.Local
	history *groupHistory
	want    snapshot.Desired
	sent    snapshot.Local
	hasLive bool
	live    *content
	opened  snapshot.Ballot
	lease   clock.Instant
	users   []*instance
	taken   time.Duration
}

func newVolumed(n *Node) *volumed { return &volumed{node: n} }

// wake schedules the next step. A volumed that is connected and has no volumes takes none.
func (v *volumed) wake() {
	if v.isScheduled {
		return
	}

	v.isScheduled = true
	v.node.world.After(volumedInterval, v.step)
}

func (v *volumed) config() snapshot.Config {
	return snapshot.Config{Desire: v.desire, Random: v.node.world.random.Uint64, Uplink: func() bool { return !v.unplugged }}
}

func (v *volumed) connect() {
	v.down = false
	v.wake()
}

// crash loses everything that is not on disk. Shims keep their lease.
func (v *volumed) crash() {
	v.tell((*snapshot.Driver).HelperDisconnected)
	v.down, v.run = true, 0
	for _, c := range v.groups {
		c.want, c.Open, c.Served, c.Staged = snapshot.Desired{State: c.State}, 0, 0, false
		c.Pristine, c.Closing, c.Captured = false, false, 0
	}
}

func (v *volumed) tell(f func(*snapshot.Driver)) {
	if n := v.node; v.run == n.run {
		n.input(func(now clock.Instant) { n.cell.Do(now, func() { f(n.assembly.SnapshotVolumes) }) })
	}
}

func (v *volumed) find(name string) *volumeCopy {
	for _, c := range v.groups {
		if c.Group == name {
			return c
		}
	}
	return nil
}

func (v *volumed) desire(d snapshot.Desired) {
	history := &v.node.world.volumes
	h := history.of(d.Group, d.UID, v.node.cell.ClusterID())
	if s := history.snapshot(d.Committed); s.Compare(h.committed.Position) > 0 {
		h.committed = s
	}

	c := v.find(d.Group)
	nothingToDo := c == nil && d.Role != snapshot.Hold
	if v.run != v.node.run || nothingToDo {
		return
	}
	if c == nil {
		c = &volumeCopy{Group: d.Group}
		v.groups = append(v.groups, c)
		v.wake()
	}

	c.history = h
	if d.Role == snapshot.Own {
		h.noteOwner(v.node, d.Epoch)
	}
	if d.Role != c.want.Role || d.Ballot != c.want.Ballot {
		c.Open, c.Served = 0, 0
	}
	c.want = d
	if d.Lease != snapshot.Unchanged {
		c.lease = d.Lease
	}
}

func (v *volumed) step() {
	n, w := v.node, v.node.world
	v.isScheduled = false
	if len(v.groups) > 0 || v.run != n.run {
		v.wake()
	}

	connecting := !v.down && n.awake() && v.run != n.run
	if connecting {
		v.run = n.run
	}

	for _, c := range slices.Clone(v.groups) {
		v.write(c)
		if v.down {
			continue
		}
		if connecting || w.random.IntN(2) == 0 {
			c.State = c.want.State
		}
		if w.random.IntN(3) == 0 {
			v.work(c)
		}

		c.Lease = c.lease
		if status := c.Local; connecting || status != c.sent {
			c.sent = status
			v.tell(func(controller *snapshot.Driver) { controller.HelperStatus(status) })
		}
	}

	v.groups = slices.DeleteFunc(v.groups, func(c *volumeCopy) bool { return c.Absent })
	if connecting {
		v.tell(func(controller *snapshot.Driver) { controller.HelperListed("", "", "") })
	}
}

// write lets the instances write, and checks the ownership rules.
func (v *volumed) write(c *volumeCopy) {
	n, w := v.node, v.node.world
	leased := c.lease > n.instant()
	c.users = slices.DeleteFunc(c.users, func(i *instance) bool {
		return n.host.instances[i.id] != i || !i.holds() || c.want.Role >= snapshot.Follow
	})
	if c.Open != 0 && leased && !c.Closing {
		for _, i := range n.host.sorted() {
			if i.holds() && !slices.Contains(c.users, i) && i.uses(c.Group) {
				c.users, c.Pristine = append(c.users, i), false
			}
		}
	}

	if len(c.users) == 0 || !leased {
		return
	}

	h, policy := c.history, c.users[0].runs.Failover
	exclusive := policy != workload.FailoverAP
	w.examined("VOLUME")
	switch {
	case exclusive && c.opened != h.ballot && c.opened.Epoch <= h.ballot.Epoch:
		w.fail("VOLUME", "%s has two writers: n%d in epoch %d, after epoch %d", c.Group, n.Index, c.opened.Epoch, h.ballot.Epoch)
	case exclusive && !c.live.includes(h.committed.data):
		w.fail("VOLUME", "n%d serves %s without its committed snapshot", n.Index, c.Group)
	case c.users[0].runs.NoFailover && c.live != h.last:
		w.fail("VOLUME", "n%d took over %s although no_failover is set", n.Index, c.Group)
	case c.live == nil && h.committed.data != nil:
		w.fail("VOLUME", "n%d serves volume %s without its data", n.Index, c.Group)
	case c.live != h.last:
		h.lossy++
	}

	next := &content{previous: c.live}
	if exclusive {
		next.ancestor = h.committed.data
	}
	if c.live != nil {
		next.writes = c.live.writes + 1
	}

	c.live, c.Used, h.last, h.ballot, h.at = next, true, next, c.opened, w.now
}

func (v *volumed) snapshot(c *volumeCopy) {
	w := v.node.world
	c.Captured = time.Unix(1e9, 0).Add(w.now).UnixNano()
	c.taken = w.now
	if !c.hasLive {
		return
	}
	if unchanged := c.Head.Ballot == c.opened && w.volumes.snapshot(c.Head.ID).data == c.live; unchanged {
		return
	}

	c.Head = snapshot.Snapshot{Ballot: c.opened, Number: c.Head.Number + 1, Used: c.live != nil,
		Time: time.Unix(1e9, 0).Add(w.now).UnixNano()}
	binary.BigEndian.PutUint64(c.Head.ID[:], uint64(len(w.volumes.snapshots)+1))
	w.volumes.snapshots = append(w.volumes.snapshots, volumeSnapshot{c.Head, c.live})
}

// needsSnapshot reports whether the owner takes a snapshot now. Like volumed, it leaves an unchanged volume alone until
// the interval has passed, because each snapshot makes meshd publish a new report.
func (v *volumed) needsSnapshot(c *volumeCopy) bool {
	w, d := v.node.world, &c.want
	every := uint32(workload.VolumeEveryDefault)
	if d.Settings != nil {
		every = d.Settings.EverySeconds
	}

	due := w.now-c.taken >= time.Duration(every)*time.Second
	requested := c.Head.Ballot != d.Ballot || c.Served != d.Request
	changed := w.volumes.snapshot(c.Head.ID).data != c.live
	firstOrFinal := !c.Head.Used || len(c.users) == 0
	if due || requested {
		return true
	}

	return changed && firstOrFinal
}

func (v *volumed) work(c *volumeCopy) {
	w, d := v.node.world, &c.want
	canOpen := c.hasLive || c.Head.Number != 0 || d.Create
	switch {
	case d.Role == snapshot.Own && canOpen:
		if !c.hasLive {
			c.hasLive, c.live, c.Pristine = true, w.volumes.snapshot(c.Head.ID).data, true
		}
		c.opened, c.Open, c.Staged = d.Ballot, d.Epoch, false
		if v.needsSnapshot(c) {
			v.snapshot(c)
		}
		c.Served = d.Request
	case d.Role <= snapshot.Own || len(c.users) > 0:
	case d.Role == snapshot.Delete:
		c.Absent = true
	default:
		v.snapshot(c)
		c.Served, c.Staged = d.Request, d.Stage && c.Head.Number != 0
		target := w.volumes.snapshot(d.Target)
		worthFetching := target.Number != 0 && target.Compare(c.Head.Position) >= 0
		if !worthFetching || !v.reaches(d) || v.stuck {
			return
		}
		if !target.data.includes(w.volumes.snapshot(c.Head.ID).data) {
			c.Branches = 1
		}

		c.hasLive = false
		c.Absent = d.Role == snapshot.Retire && c.Branches == 0
		if d.Role == snapshot.Follow {
			c.Head, c.Used = target.Snapshot, c.Used || target.Used
		}
	}
}

// reaches reports whether a stream to the owner's volumed would work.
func (v *volumed) reaches(d *snapshot.Desired) bool {
	n, net := v.node, &v.node.world.network
	return n.awake() && slices.ContainsFunc(n.world.nodes, func(o *Node) bool {
		isSource := o.ID() == cmp.Or(d.Source, d.Owner)
		serves := o.awake() && !o.volumed.down
		return isSource && serves && net.groupOf(o.Index) == net.groupOf(n.Index)
	})
}
