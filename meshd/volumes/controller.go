// Package volumes is the volume controller. It owns what the two kinds of volume have in common: which kind a group has,
// its merged settings, validation, the choice of cells, and the conditions for a removal and for leaving the cluster.
//
// Each kind elects its owners and replicates its data in a [Driver]: see the packages snapshot and synchronous. A wrong
// or stale choice of cells can delay a workload, but only a driver's election lets it write.
package volumes

import (
	"fmt"
	"iter"
	"maps"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
)

// Kind is the way in which a volume is replicated.
type Kind uint8

// Kinds.
const (
	Snapshot Kind = iota
	Synchronous
)

var kinds = [...]Kind{Snapshot, Synchronous}

func kindOf(spec *workload.Spec) Kind {
	if spec.IsSync() {
		return Synchronous
	}
	return Snapshot
}

func (k Kind) other() Kind { return Synchronous - k }

func (k Kind) String() string { return [...]string{"snapshot", "synchronous"}[k] }

// setting returns the value of `replication` that selects the kind.
func (k Kind) setting() workload.Replication {
	return [...]workload.Replication{workload.ReplicationSnapshot, workload.ReplicationSync}[k]
}

// Workloads is the controller's view of the orchestrator.
type Workloads interface {
	// Generation changes whenever the result of another method may have changed.
	Generation() uint64
	// Workloads yields the workloads with volumes, by key.
	Workloads() iter.Seq2[string, *workload.Spec]
	// Target returns the cell on which a replica should run, or 0.
	Target(key string, slot uint16) wire.CellID
	// Destinations returns the cells to which a replica should move from the owner of its volumes, best first. There are none
	// if the replica should stay. The caller may modify the result.
	Destinations(key string, slot uint16) []wire.CellID
	// Accepts reports whether a cell could run a replica and its group, and has not failed to fetch their images.
	Accepts(key string, slot uint16, cell wire.CellID) bool
	// Candidates returns the live cells that could run a replica and its group, best first.
	Candidates(key string, slot uint16) []wire.CellID
	// IsPrepared reports whether a cell has the images of the local instances that use a replica's volumes.
	IsPrepared(key string, slot uint16, cell wire.CellID) bool
	// CanStop reports whether this cell could now stop its instances that use a replica's volumes.
	CanStop(key string, slot uint16) bool
	// HasCrashedOn reports whether a user of a replica's volumes has recently kept exiting on a cell.
	HasCrashedOn(key string, slot uint16, cell wire.CellID) bool
	// IsReleaseGood reports whether all workloads of a workload's project have proven their desired revisions.
	IsReleaseGood(key string) bool
	// Retry ends the backoff of a workload's local instances.
	Retry(key string)
	// VolumeChanged reports that the owner, destination or gate of a volume has changed.
	VolumeChanged(name string)
}

// Driver runs the volumes of one kind. The controller passes the cell's events on to it.
type Driver interface {
	controller.Controller
	// Receive handles a datagram from the same driver on another cell.
	Receive(from wire.CellID, payload []byte)
	// SetDemands replaces the volumes that workloads need, by name. They must not be modified.
	SetDemands(map[string]*Demand)
	// PlacementChanged reports that any answer of [Workloads] may have changed.
	PlacementChanged()
	// Volume returns the volume with a name, or nil if no workload needs it and no cell reports it.
	Volume(name string) Volume

	// CheckCreation returns an error if no cell could create a volume.
	CheckCreation() error
	// CheckSettings returns an error if a workload's settings, merged with those of its group, cannot take effect.
	CheckSettings(key string, spec *workload.Spec, merged *Demand) error
	// CheckLeave returns an error if a volume could not do without this cell.
	CheckLeave() error
	// Dependent returns the name of a volume that still depends on this cell, or "".
	Dependent() string
}

// Volume is a driver's knowledge of one volume group.
type Volume interface {
	// Exists reports whether the volume has been created.
	Exists() bool
	// MayHaveData reports whether a workload may have written to it.
	MayHaveData() bool
	// Owner returns the owner, whether it is alive or not, and the destination of a planned move. Either may be 0.
	Owner() (owner, destination wire.CellID)
	// Gate is as for [Controller.Gate].
	Gate() (start, stop bool, why string)
	// Paused reports whether it accepts no writes until cells return or an operator acts.
	Paused() bool
	// Storage reports whether a cell has a copy, or could get one within its disk's budget.
	Storage(wire.CellID) placement.Storage
	// Distance ranks a cell as the owner by the time for which its writes would wait for the network. 0 is best.
	Distance(owner wire.CellID) int
	// IsInSync reports whether a cell receives every write, and so could take over without a copy being made first.
	IsInSync(wire.CellID) bool
	// HasDirectory reports whether a cell has a live directory of the volume, which works only while that cell is the owner.
	HasDirectory(wire.CellID) bool
	// Execute carries out an operator's request that the controller has admitted. It calls reply exactly once.
	Execute(q api.VolumeRequest, reply func(controller.Response))
}

// Answer is the part of a volume's state that the orchestrator sees.
type Answer struct {
	Owner       wire.CellID // alive or not; 0 if there is none
	Destination wire.CellID // of a planned move, or 0
	Start, Stop bool        // this cell may start an instance; it must stop one
	Why         string      // the reason why it may not start
}

// AnswerOf returns the present answer of a volume.
func AnswerOf(v Volume) (a Answer) {
	a.Owner, a.Destination = v.Owner()
	a.Start, a.Stop, a.Why = v.Gate()
	return a
}

// Controller is the volume controller of one cell.
type Controller struct {
	host      controller.Host
	workloads Workloads
	drivers   [len(kinds)]Driver

	generation uint64
	specs      map[string]*workload.Spec
	uses       map[string]use // has the keys of specs
	demands    [len(kinds)]map[string]*Demand

	removableAt map[string]clock.Instant // see removalDelay
	deferred    []deferredCommand
}

// New returns a controller. The caller attaches the drivers, and registers it with the cell.
func New(host controller.Host, workloads Workloads) *Controller {
	return &Controller{host: host, workloads: workloads, removableAt: map[string]clock.Instant{}}
}

// Attach connects the drivers.
func (c *Controller) Attach(snapshot, synchronous Driver) {
	c.drivers[Snapshot] = snapshot
	c.drivers[Synchronous] = synchronous
}

// Registration describes the controller to the cell.
func (c *Controller) Registration() controller.Registration {
	return controller.Registration{
		Controller: c,
		Validate:   c.validate,
		Families:   []schema.FamilyID{schema.FamilyVolume},
		Commands:   map[api.Code]controller.Command{api.CodeVolume: c.command},
		Datagrams: map[wire.Type]func(wire.CellID, []byte){
			wire.TypeVolume:     c.drivers[Snapshot].Receive,
			wire.TypeSyncVolume: c.drivers[Synchronous].Receive,
		},
	}
}

func (c *Controller) each(event func(Driver)) {
	for _, driver := range c.drivers {
		event(driver)
	}
}

// Reset implements controller.Controller.
func (c *Controller) Reset() {
	c.specs = nil
	c.uses = nil
	clear(c.demands[:])

	for _, d := range c.deferred {
		d.reply(controller.Failure(api.ErrorBusy, "the volume was not removed, because this host has entered another cluster"))
	}
	c.deferred = nil

	c.each(Driver.Reset)
}

// KeyChanged implements controller.Controller.
func (c *Controller) KeyChanged(family schema.FamilyID, key []byte) {
	c.each(func(d Driver) { d.KeyChanged(family, key) })
}

// ClusterChanged implements controller.Controller.
func (c *Controller) ClusterChanged() { c.each(Driver.ClusterChanged) }

// Republish implements controller.Controller.
func (c *Controller) Republish() { c.each(Driver.Republish) }

// Status implements controller.Controller.
func (c *Controller) Status(s *api.Status) { c.each(func(d Driver) { d.Status(s) }) }

// Sweep implements controller.Controller.
func (c *Controller) Sweep() {
	maps.DeleteFunc(c.removableAt, func(_ string, at clock.Instant) bool { return at.Reached(c.host.Now()) })
	c.each(Driver.Sweep)
}

// Deadline implements controller.Controller.
func (c *Controller) Deadline() clock.Instant {
	if c.generation != c.workloads.Generation() {
		return c.host.Now()
	}

	next := min(c.drivers[Snapshot].Deadline(), c.drivers[Synchronous].Deadline())
	for _, d := range c.deferred {
		next = min(next, d.due)
	}

	return next
}

// Tick implements controller.Controller.
func (c *Controller) Tick() {
	if c.generation != c.workloads.Generation() {
		c.generation = c.workloads.Generation()
		c.readSpecs()
		c.each(Driver.PlacementChanged)
	}

	c.executeDeferred()
	c.each(Driver.Tick)
}

// Changed tells the orchestrator that a volume's [Answer] has changed.
func (c *Controller) Changed(name string) { c.workloads.VolumeChanged(name) }

// Exists reports whether a volume of the given kind has been created under a name.
func (c *Controller) Exists(kind Kind, name string) bool {
	v := c.drivers[kind].Volume(name)
	return v != nil && v.Exists()
}

// volumeOf returns the volume that has, or will have, the data of a replica, or nil. The data decides the kind, and
// only otherwise the spec.
func (c *Controller) volumeOf(key string, slot uint16) (Volume, Kind) {
	u, isKnown := c.uses[key]
	if !isKnown { // the orchestrator may ask before this controller's next tick
		c.readSpecs()
		u, isKnown = c.uses[key]
	}
	if !isKnown {
		return nil, Snapshot
	}

	name := u.first
	if slot > 0 {
		name = c.specs[key].VolumeGroup(key, slot)
	}

	return c.volumeNamed(name, u.kind)
}

// volumeNamed returns the volume with a name, or nil. It has the given kind, unless only one of the other kind exists.
func (c *Controller) volumeNamed(name string, kind Kind) (Volume, Kind) {
	if c.Exists(kind.other(), name) && !c.Exists(kind, name) {
		kind = kind.other()
	}

	return c.drivers[kind].Volume(name), kind
}

// use is what volumeOf needs of a spec. Each placement looks volumes up many times.
type use struct {
	kind  Kind
	first string // the name of the first replica's volume
}

// Owner returns the cell that owns the volumes of a replica, whether it is alive or not.
func (c *Controller) Owner(key string, slot uint16) (owner wire.CellID, ok bool) {
	if v, _ := c.volumeOf(key, slot); v != nil {
		owner, _ = v.Owner()
	}
	return owner, owner != 0
}

// OwnerFor is like Owner for the volumes of a revision that is no longer in effect. It returns 0 if they have no owner.
func (c *Controller) OwnerFor(key string, slot uint16, revision *workload.Spec) (owner wire.CellID) {
	if v, _ := c.volumeNamed(revision.VolumeGroup(key, slot), kindOf(revision)); v != nil {
		owner, _ = v.Owner()
	}
	return owner
}

// Destination returns the cell to which the owner is moving the volumes of a replica, or 0.
func (c *Controller) Destination(key string, slot uint16) (destination wire.CellID) {
	if v, _ := c.volumeOf(key, slot); v != nil {
		_, destination = v.Owner()
	}
	return destination
}

// Gate reports whether this cell may start a replica, or must stop it. If it may not start, why gives the reason.
func (c *Controller) Gate(key string, slot uint16) (start, stop bool, why string) {
	v, kind := c.volumeOf(key, slot)
	spec := c.specs[key]
	if v == nil || spec == nil {
		return false, false, "the replica has no volume"
	}

	name := spec.VolumeGroup(key, slot)
	switch {
	case kind != kindOf(spec):
		return false, false, fmt.Sprintf("its data is in the %v volume %s: apply it with `replication %v`", kind, name, kind.setting())
	case c.Exists(kind.other(), name):
		return false, false, "two volumes are named " + name + ": find out from `colloid volumes` which has the data, and remove the other"
	}

	return v.Gate()
}

// Paused reports whether the volumes of a replica accept no writes until cells return or an operator acts.
func (c *Controller) Paused(key string, slot uint16) bool {
	v, _ := c.volumeOf(key, slot)
	return v != nil && v.Paused()
}

// Storage reports whether a cell has, or could get, a copy of a replica's volumes. Volumes that do not exist yet exclude
// no cell: [Controller.FirstOwner] places them, and the replica follows.
func (c *Controller) Storage(key string, slot uint16, cell wire.CellID) placement.Storage {
	v, _ := c.volumeOf(key, slot)
	if v == nil || !v.Exists() {
		return placement.StorageFits
	}
	return v.Storage(cell)
}

// Distance ranks a cell as the owner of a replica's volumes; see [Volume].
func (c *Controller) Distance(key string, slot uint16, cell wire.CellID) int {
	v, _ := c.volumeOf(key, slot)
	if v == nil {
		return 0
	}
	return v.Distance(cell)
}

// IsInSync reports whether a cell could take over a replica's volumes at once; see [Volume].
func (c *Controller) IsInSync(key string, slot uint16, cell wire.CellID) bool {
	v, _ := c.volumeOf(key, slot)
	return v != nil && v.IsInSync(cell)
}

// HasDirectory reports whether a cell has a live directory of a replica's volumes; see [Volume].
func (c *Controller) HasDirectory(key string, slot uint16, cell wire.CellID) bool {
	v, _ := c.volumeOf(key, slot)
	return v != nil && v.HasDirectory(cell)
}

// FailoverAfter returns how long a replica's volumes wait for an owner that has failed, or 0 if no workload needs them.
func (c *Controller) FailoverAfter(key string, slot uint16) time.Duration {
	volume, kind := c.volumeOf(key, slot)
	if volume == nil {
		return 0
	}

	d := c.demands[kind][c.specs[key].VolumeGroup(key, slot)]
	if d == nil {
		return 0
	}

	return time.Duration(d.FailoverAfter) * time.Second
}
