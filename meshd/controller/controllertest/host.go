// Package controllertest provides a cell for the unit tests of one controller. Its store is real, but nothing replicates:
// a test writes the keys of other cells itself. Package sim runs whole clusters.
package controllertest

import (
	"cmp"
	"iter"
	"maps"
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/seal"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
)

// ClusterID is the ID of the cluster that every Host is in.
const ClusterID = 7

// Host implements the common methods of controller.Host. The others panic, unless a test's own type adds them.
type Host struct {
	controller.Host
	Local   controller.Self
	Instant clock.Instant
	Cells   map[wire.CellID]*controller.Member // includes the local cell
	Keys    *crdt.Store

	registration controller.Registration
	changed      []string // keys that the controller has not been told about
	sequence     uint64
}

// New returns the active cell self in a cluster of healthy cells.
func New(self wire.CellID, others ...wire.CellID) *Host {
	h := &Host{
		Local:   controller.Self{ID: self, Cluster: ClusterID, Authoritative: true, MayStart: true},
		Instant: clock.Instant(time.Hour),
		Cells:   map[wire.CellID]*controller.Member{},
		Keys:    crdt.New(crdt.Options{Self: self}),
	}

	for _, id := range append([]wire.CellID{self}, others...) {
		h.Cells[id] = &controller.Member{
			ID: id, State: schema.Alive, InService: true, Eligible: true,
			Contact: new(schema.CellContact), Capacity: new(schema.CellCapacity),
		}
	}

	return h
}

// Register resets a controller, which Run and Call then drive.
func (h *Host) Register(r controller.Registration) {
	h.registration = r
	r.Controller.Reset()
}

// Run lets time pass in steps of 10 ms. At each step and at the start, it reports the changed keys to the controller and
// calls Tick if the deadline has been reached.
func (h *Host) Run(d time.Duration) {
	c := h.registration.Controller
	for end := h.Instant.Add(d); ; h.Instant = min(end, h.Instant.Add(10*time.Millisecond)) {
		h.report()
		if c.Deadline().Reached(h.Instant) {
			c.Tick()
			h.report()
		}
		if h.Instant == end {
			return
		}
	}
}

func (h *Host) report() {
	for len(h.changed) > 0 {
		name := []byte(h.changed[0])
		h.changed = h.changed[1:]
		if family := schema.FamilyOf(name).ID; slices.Contains(h.registration.Families, family) {
			h.registration.Controller.KeyChanged(family, name)
		}
	}
}

// Call sends an API request to a command that replies at once.
func (h *Host) Call(code api.Code, payload []byte) (response controller.Response) {
	h.registration.Commands[code](payload, func(r controller.Response) { response = r })
	return response
}

// Alarms returns the controller's alarms, one "severity: text" per line.
func (h *Host) Alarms() (lines string) {
	var status api.Status
	h.registration.Controller.Status(&status)
	for _, alarm := range status.Alarms {
		lines += string(alarm.Severity) + ": " + alarm.Text + "\n"
	}
	return lines
}

func (h *Host) nextDot() wire.Dot {
	h.sequence++
	return wire.Dot{Actor: h.Local.ID, Sequence: h.sequence}
}

// Publish implements controller.Host. It also writes the keys of other cells, and panics if the store rejects a write.
func (h *Host) Publish(name string, value []byte) {
	if old, _ := h.Value(name); slices.Equal(old, value) {
		return
	}
	if h.Keys.Write([]byte(name), value, h.nextDot()).Rejected {
		panic("controllertest: the store rejected " + name)
	}
	h.changed = append(h.changed, name)
}

// Merge offers the store a peer's signed entry, which the controller verifies.
func (h *Host) Merge(name string, value, proof []byte) crdt.Outcome {
	dot := h.nextDot()
	outcome := h.Keys.MergeVerified(&wire.Record{
		KeyHash: h.Keys.Hash([]byte(name)), Name: []byte(name), EntryCount: 1,
		Entries: wire.AppendSignedEntry(nil, dot, value, proof), Context: wire.AppendDot(nil, dot),
	}, h.registration.Verify)
	if outcome.Changed {
		h.changed = append(h.changed, name)
	}

	return outcome
}

// Value implements controller.Host.
func (h *Host) Value(name string) ([]byte, bool) {
	if register, found := h.Keys.Get([]byte(name)); found {
		return register.Live()
	}
	return nil, false
}

// Member implements controller.Host.
func (h *Host) Member(id wire.CellID) (controller.Member, bool) {
	unknown := &controller.Member{Contact: new(schema.CellContact), Capacity: new(schema.CellCapacity)}
	return *cmp.Or(h.Cells[id], unknown), h.Cells[id] != nil
}

// Members implements controller.Host.
func (h *Host) Members() iter.Seq[controller.Member] {
	return func(yield func(controller.Member) bool) {
		for _, id := range slices.Sorted(maps.Keys(h.Cells)) {
			if !yield(*h.Cells[id]) {
				return
			}
		}
	}
}

var clusterKey = seal.Key{ClusterID}

func (h *Host) localKey() seal.Key { return seal.Key{0, byte(h.Local.ID)} }

// Seal implements controller.Host.
func (h *Host) Seal(workload string, plain []byte) ([32]byte, []byte) {
	return seal.SealEnvironment(clusterKey, h.localKey(), workload, plain)
}

// DigestKey implements controller.Host.
func (h *Host) DigestKey(workload string) []byte { return seal.DigestKey(clusterKey, workload) }

// Open implements controller.Host.
func (h *Host) Open(workload string, digest [32]byte, sealed []byte) ([]byte, error) {
	return seal.OpenEnvironment(clusterKey, h.localKey(), workload, digest, sealed)
}

// Self implements controller.Host.
func (h *Host) Self() controller.Self { return h.Local }

// Now implements controller.Host.
func (h *Host) Now() clock.Instant { return h.Instant }

// Wall implements controller.Host.
func (h *Host) Wall() time.Time { return time.Unix(1_800_000_000, int64(h.Instant)) }

// Store implements controller.Host.
func (h *Host) Store() controller.Reader { return h.Keys }

// Authority implements controller.Host. It admits every cell and has no quotas. Its other methods panic.
func (h *Host) Authority() controller.Authority { return admitAll{} }

type admitAll struct{ controller.Authority }

func (admitAll) Admitted(wire.CellID) bool        { return true }
func (admitAll) QuotaOf(string) func(string) bool { return nil }

// Readvertise implements controller.Host. It does nothing.
func (h *Host) Readvertise() {}

// Log implements controller.Host. It does nothing.
func (h *Host) Log(controller.Level, string, ...any) {}
