package snapshot

import (
	"encoding/binary"
	"hash/fnv"
	"iter"
	"maps"
	"slices"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/volumes"
	"colloid.net/meshd/volumes/volumestest"
)

// This file is the small world in which the scenarios run: controllers on fake cells, each with a model of volumed and
// of a workload that writes at every tick. Package sim runs the same controller on real cells under random faults.

const (
	tick          = 100 * time.Millisecond
	detectionTime = 5 * time.Second // until a cell that does not answer is declared dead
	groupName     = "db-0"
)

var worldEpoch = time.Unix(1e9, 0)

type world struct {
	t         *testing.T
	now       time.Duration
	cells     []*testCell
	spec      *workload.Spec
	changes   uint64 // the generation of the workloads
	version   int    // of the last write to the store
	datagrams []func()
	idle      bool // the workload runs but writes nothing

	writes    []*write // all acknowledged writes
	snapshots []*write // the content of each snapshot; its ID is the index plus one
	headers   []Snapshot
}

// write is the content of a volume after one write. nil is an empty volume.
type write struct {
	previous *write
	at       time.Duration
}

func (w *write) all() map[*write]bool {
	set := map[*write]bool{}
	for ; w != nil; w = w.previous {
		set[w] = true
	}
	return set
}

type entry struct {
	value   []byte
	version int
}

// testCell implements controller.Host and Workloads.
type testCell struct {
	controller.Host
	*world
	name, zone string
	id         wire.CellID
	volumes    *Driver // nil while meshd is down
	parent     *volumes.Controller
	store      map[string]entry
	seen       map[wire.CellID]time.Duration

	booted              time.Duration
	off, cut, unplugged bool
	deaf                bool // it can send but not receive
	split               bool // it reaches only the other cells that are split off
	restarting          bool // it has announced a planned restart
	unsuited            bool // the workload cannot be placed here
	stalled             bool // the workload is placed but does not start
	full                bool // the disk takes no more snapshots
	cramped             bool // the disk has no room to unpack one
	skew                time.Duration

	// The model of volumed.
	local   *Local
	want    Desired
	lease   clock.Instant
	hasLive bool
	live    *write
	opened  Ballot
	taken   time.Duration
	running bool
	wrote   time.Duration
}

func (c *testCell) reaches(other *testCell) bool {
	return c.hears(other) && other.hears(c)
}

func (c *testCell) hears(other *testCell) bool {
	connected := !c.cut && !other.cut && !c.deaf && c.split == other.split
	return c.volumes != nil && other.volumes != nil && (c == other || connected)
}

func (c *testCell) Self() controller.Self {
	return controller.Self{ID: c.id, Cluster: 1, Authoritative: true, MayStart: true}
}
func (c *testCell) Now() clock.Instant { return clock.Instant(0).Add(time.Second + c.now - c.booted) }
func (c *testCell) Wall() time.Time    { return worldEpoch.Add(c.now + c.skew) }

func (c *testCell) Member(id wire.CellID) (controller.Member, bool) {
	if id == 0 || int(id) > len(c.cells) {
		return controller.Member{}, false
	}

	other := c.cells[id-1]
	m := controller.Member{ID: id, State: schema.Alive, InService: true, Suspected: c.now-c.seen[id] > time.Second,
		Contact: &schema.CellContact{Labels: [][2]string{{"zone", other.zone}}}}
	if c.now-c.seen[id] > detectionTime {
		m.State, m.InService = schema.Dead, false
	}

	m.Restarting = other.restarting && m.InService
	return m, true
}

func (c *testCell) Members() iter.Seq[controller.Member] {
	return func(yield func(controller.Member) bool) {
		for _, other := range c.cells {
			if m, _ := c.Member(other.id); !yield(m) {
				return
			}
		}
	}
}

type hasher struct{ controller.Reader }

func (hasher) Hash(name []byte) uint64 {
	h := fnv.New64a()
	h.Write(name)
	return h.Sum64()
}

type admitAll struct{ controller.Authority }

func (admitAll) Admitted(wire.CellID) bool { return true }

func (c *testCell) Store() controller.Reader             { return hasher{} }
func (c *testCell) Authority() controller.Authority      { return admitAll{} }
func (c *testCell) Helper(string) controller.HelperState { return controller.HelperState{} }
func (c *testCell) Log(_ controller.Level, text string, fields ...any) {
	c.t.Logf("%v %s: %s %v", c.now, c.name, text, fields)
}

func (c *testCell) Value(name string) ([]byte, bool) {
	return c.store[name].value, len(c.store[name].value) > 0
}

func (c *testCell) Publish(name string, value []byte) {
	c.version++
	e := entry{value, c.version}
	c.datagrams = append(c.datagrams, func() { c.merge(name, e) })
}

func (c *testCell) merge(name string, e entry) {
	if c.volumes != nil && e.version > c.store[name].version {
		c.store[name] = e
		c.volumes.KeyChanged(schema.FamilyVolume, []byte(name))
	}
}

func (c *testCell) Send(to wire.CellID, _ wire.Type, payload []byte) {
	c.datagrams = append(c.datagrams, func() {
		if other := c.cells[to-1]; other.hears(c) {
			other.volumes.Receive(c.id, payload)
		}
	})
}

func (c *testCell) Generation() uint64   { return c.changes }
func (c *testCell) VolumeChanged(string) {}

func (c *testCell) Workloads() iter.Seq2[string, *workload.Spec] {
	return maps.All(map[string]*workload.Spec{"stateful.db": c.spec})
}

func (*testCell) IsReleaseGood(string) bool { return true }
func (*testCell) Retry(string)              {}

func (c *testCell) Destinations(string, uint16) []wire.CellID     { return nil }
func (c *testCell) Accepts(string, uint16, wire.CellID) bool      { return true }
func (c *testCell) CanStop(string, uint16) bool                   { return true }
func (c *testCell) HasCrashedOn(string, uint16, wire.CellID) bool { return false }
func (c *testCell) IsPrepared(string, uint16, wire.CellID) bool   { return true }

func (c *testCell) Candidates(string, uint16) (cells []wire.CellID) {
	for m := range c.Members() {
		if m.InService && !c.cells[m.ID-1].unsuited {
			cells = append(cells, m.ID)
		}
	}
	return cells
}

func (c *testCell) Target(key string, slot uint16) wire.CellID {
	candidates := c.Candidates(key, slot)
	if owner := c.volumes.find(groupName).best().Owner; slices.Contains(candidates, owner) || len(candidates) == 0 {
		return owner
	}
	return candidates[0]
}

// startMeshd starts a controller with the stored keys, and connects it to volumed.
func (c *testCell) startMeshd() {
	for _, other := range c.cells {
		c.seen[other.id] = max(c.seen[other.id], c.booted)
	}

	c.parent = volumes.New(c, c)
	c.volumes = New(c, c.parent, Config{Desire: c.desire, Random: func() uint64 { return 42 }, Uplink: func() bool { return !c.unplugged }})
	c.parent.Attach(c.volumes, &volumestest.Other{})
	c.parent.Reset()
	for _, name := range slices.Sorted(maps.Keys(c.store)) {
		c.volumes.KeyChanged(schema.FamilyVolume, []byte(name))
	}

	if c.local != nil {
		c.volumes.HelperStatus(*c.local)
	}

	c.volumes.HelperListed("", "", "")
}

func (c *testCell) powerOff() {
	c.off, c.volumes, c.running, c.lease, c.want = true, nil, false, 0, Desired{}
	if l := c.local; l != nil {
		*l = Local{Group: l.Group, State: l.State, Head: l.Head, Used: l.Used, Branches: l.Branches}
	}
}

func (c *testCell) desire(d Desired) {
	if c.local == nil && d.Role != Hold {
		return
	}
	if c.local == nil {
		c.local = &Local{Group: d.Group}
	}
	if d.Role != c.want.Role || d.Ballot != c.want.Ballot {
		c.local.Open, c.local.Served = 0, 0
	}
	if c.want = d; d.Lease != Unchanged {
		c.lease = d.Lease
	}

	c.local.State, c.local.Lease = d.State, c.lease
}

func (w *world) contentOf(id [32]byte) *write {
	if n := binary.BigEndian.Uint64(id[:]); n != 0 {
		return w.snapshots[n-1]
	}
	return nil
}

func (c *testCell) snapshot() {
	l := c.local
	if c.taken = c.now; !c.hasLive || c.full && l.Head.Ballot == c.opened {
		return
	}

	l.AtRest = !c.running
	if l.Captured = c.Wall().UnixNano(); l.Head.Ballot == c.opened && c.contentOf(l.Head.ID) == c.live {
		return
	}

	l.Head = Snapshot{Position: Position{c.opened, l.Head.Number + 1}, Time: l.Captured, Used: c.live != nil}
	binary.BigEndian.PutUint64(l.Head.ID[:], uint64(len(c.snapshots)+1))
	c.snapshots, c.headers = append(c.snapshots, c.live), append(c.headers, l.Head)
}

func (c *testCell) runVolumed() {
	l, d := c.local, &c.want
	switch {
	case d.Role == Own:
		if !c.hasLive {
			c.hasLive, c.live, l.Pristine = true, c.contentOf(l.Head.ID), true
			l.Captured = c.Wall().UnixNano()
		}

		c.opened, l.Open, l.Staged = d.Ballot, d.Epoch, false
		due := d.Settings == nil || c.now-c.taken >= time.Duration(d.Settings.EverySeconds)*time.Second
		if due || l.Head.Ballot != d.Ballot || l.Served != d.Request || l.Used && !l.Head.Used {
			c.snapshot()
		}

		l.Served = d.Request
	case d.Role > Own && !c.running:
		c.snapshot()
		l.Served = d.Request
		if n := binary.BigEndian.Uint64(d.Target[:]); n != 0 && d.Role == Follow && !c.full {
			c.copy(c.headers[n-1])
		}

		// volumed unpacks only after it has copied the target.
		if d.Target == [32]byte{} || d.Target == l.Head.ID {
			l.Staged = d.Stage && !c.cramped
		}
	}
}

func (c *testCell) copy(target Snapshot) {
	l, source := c.local, c.want.Source
	if source == 0 {
		source = c.want.Owner
	}
	if !c.reaches(c.cells[source-1]) || !l.Head.before(target.Position) {
		return
	}
	if own := c.contentOf(l.Head.ID); own != nil && !c.contentOf(target.ID).all()[own] {
		l.Branches = 1
	}

	c.hasLive, l.Head, l.Used = false, target, l.Used || target.Used
}

func (c *testCell) runWorkload() {
	if c.volumes != nil {
		start, stop, _ := c.parent.Gate("stateful.db", 0)
		mayStart := start && !c.stalled && !c.unsuited && !c.local.Closing
		c.running = !stop && (c.running || mayStart) && c.spec.Replicas > 0
		c.local.AtRest = c.local.AtRest && !c.running
	}

	if !c.running || c.lease <= c.Now() {
		return
	}

	c.wrote, c.local.Pristine = c.now, false
	if !c.idle {
		c.live, c.local.Used = &write{c.live, c.now}, true
		c.writes = append(c.writes, c.live)
	}
}

// writers returns the cells whose workload ran in the last tick.
func (w *world) writers() (names []string) {
	for _, c := range w.cells {
		if c.wrote == w.now {
			names = append(names, c.name)
		}
	}
	return names
}

func (w *world) step() {
	w.now += tick
	for _, c := range w.cells {
		for _, other := range w.cells {
			if c.reaches(other) {
				c.seen[other.id] = w.now
				for _, name := range slices.Sorted(maps.Keys(other.store)) {
					c.merge(name, other.store[name])
				}
			}
		}
	}

	for _, c := range w.cells {
		if c.local != nil && !c.off {
			c.runVolumed()
			c.runWorkload()
		}
		if c.volumes == nil {
			continue
		}
		if c.local != nil {
			c.volumes.HelperStatus(*c.local)
		}

		c.volumes.ClusterChanged()
		c.parent.Tick()
	}

	due := w.datagrams
	w.datagrams = nil
	for _, deliver := range due {
		deliver()
	}
}
