// Package keyring is the controller that revokes cells and rotates the cluster key.
//
// Revocations are a grow-only set of signed records. Each key names the set that was known when it was generated. A
// cell adopts or hands over a key only if that set equals its own, and generates a key when it learns of a revocation
// without one. No correct cell therefore gives a key to a cell that the key excludes, or takes one from it. Among keys
// for the same set the highest seal.Epoch wins, so concurrent rotations converge.
//
// Cells with different keys cannot gossip, so keys and revocations travel in KEY messages that are encrypted from one
// identity to another. See docs/design/identity.md.
package keyring

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/identity"
	"colloid.net/meshd/mesh/seal"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// The value of a state.MemberKey is: kind 1 | cell ID 8 | the operator's authorization, if any.
const (
	kindAdmission    = 1
	kindRevocation   = 2
	recordHeadSize   = 9
	authorizationMax = 480
)

// Host extends controller.Host with access to the cell's keys.
type Host interface {
	controller.Host
	Records() *identity.Records
	Entropy([]byte)
	Epoch() seal.Epoch
	// Rekey switches to another key, and AfterKeySaved waits until it is durable.
	Rekey(seal.Epoch)
	AfterKeySaved(done func(error))
	// Merge verifies and stores a peer's record, and calls KeyChanged before it returns.
	Merge(from wire.CellID, record *wire.Record)
	// Expel removes a revoked cell, which may be this one.
	Expel(wire.CellID)
	// SavedPeer reports whether a cell is known from a join or the saved peers. The store may not have it yet.
	SavedPeer(wire.CellID) bool
	// Received credits an address with bytes for the amplification limit, which SendKey obeys.
	Received(from netip.AddrPort, size int)
	SendKey(to wire.CellID, address netip.AddrPort, payload []byte)
}

// Keyring is the controller. Set its optional hooks before the cell starts.
type Keyring struct {
	controller.Base
	// MayRevoke reports whether a revocation takes effect. It is asked again after each cluster change until it agrees.
	MayRevoke func(target wire.CellID, authorization []byte) bool
	// Admitted reports whether keys may be exchanged with a cell.
	Admitted func(wire.CellID) bool
	// Secrets describes the stored secrets, without their values.
	Secrets func() []string

	host Host
	clusterState
}

type clusterState struct {
	names       []string               // of all revocation records, in order of arrival
	set         seal.Revocations       // identifies names; see revocations
	pending     []string               // records that have not taken effect
	revoked     map[wire.CellID]string // record name by target
	admittedBy  map[wire.CellID][]wire.CellID
	unannounced []wire.CellID // members that have not been sent the current key
	answered    map[trigger]clock.Instant
	started     bool                 // Tick has run, so the saved state is loaded
	holders     map[wire.CellID]bool // cells with which the current key was exchanged
	exposed     bool                 // one of them was revoked since, which matters if its record took effect late
	due         clock.Instant
}

// New returns a controller. Pass KEY messages to Receive and undecryptable datagrams to WrongKey.
func New(host Host) *Keyring { return &Keyring{host: host} }

// Registration describes the controller to the cell.
func (k *Keyring) Registration() controller.Registration {
	return controller.Registration{
		Controller: k, Families: []schema.FamilyID{schema.FamilyMember},
		Commands: map[api.Code]controller.Command{api.CodeKey: k.command},
	}
}

// Reset implements controller.Controller.
func (k *Keyring) Reset() {
	k.clusterState = clusterState{
		revoked: map[wire.CellID]string{}, admittedBy: map[wire.CellID][]wire.CellID{},
		holders: map[wire.CellID]bool{}, answered: map[trigger]clock.Instant{}, due: clock.Never,
	}
}

func (k *Keyring) record(kind byte, target wire.CellID, authorization []byte) (name string, value []byte) {
	value = append(binary.BigEndian.AppendUint64([]byte{kind}, uint64(target)), authorization...)
	return schema.MemberKey(k.host.Self().ID, value), value
}

func (k *Keyring) read(name string) (kind byte, target wire.CellID, authorization []byte) {
	value, _ := k.host.Value(name)
	if len(value) < recordHeadSize {
		return 0, 0, nil
	}
	return value[0], wire.CellID(binary.BigEndian.Uint64(value[1:])), value[recordHeadSize:]
}

// KeyChanged implements controller.Controller.
func (k *Keyring) KeyChanged(_ schema.FamilyID, key []byte) {
	name := string(key)
	author, signed := schema.WriterOf(key)
	switch kind, target, _ := k.read(name); {
	case !signed || !target.Valid():
	case kind == kindAdmission && !slices.Contains(k.admittedBy[target], author):
		k.admittedBy[target] = append(k.admittedBy[target], author)
	case kind == kindRevocation && !slices.Contains(k.names, name):
		k.names, k.due = append(k.names, name), k.host.Now()
		if !k.apply(name) {
			k.pending = append(k.pending, name)
		}
	}
}

// apply expels the target of a revocation record. It reports false if the record is not authorized.
func (k *Keyring) apply(name string) bool {
	_, target, authorization := k.read(name)
	if k.Revoked(target) {
		return true
	}
	if k.MayRevoke != nil && !k.MayRevoke(target, authorization) {
		return false
	}
	k.revoked[target], k.exposed = name, k.exposed || k.holders[target]
	if author, _ := schema.WriterOf([]byte(name)); k.started {
		k.host.Log(controller.LevelWarning, fmt.Sprintf("cell %v was revoked by cell %v", target, author))
	}
	if target != k.host.Self().ID { // Tick handles this cell, once it has started
		k.host.Expel(target)
	}
	return true
}

// revocations identifies the stored revocations. It includes unauthorized ones, so that hosts with different policies
// agree on it.
func (k *Keyring) revocations() seal.Revocations {
	if int(k.set.Count) != len(k.names) {
		sorted := strings.Join(slices.Sorted(slices.Values(k.names)), "\n")
		k.set = seal.Revocations{Count: uint32(len(k.names)), Digest: sha256.Sum256([]byte(sorted))}
	}
	return k.set
}

// Revoked reports whether a cell is revoked.
func (k *Keyring) Revoked(id wire.CellID) bool { return k.revoked[id] != "" }

// Admit records that this cell hands the cluster key to a joiner. It reports false if the joiner is revoked.
func (k *Keyring) Admit(id wire.CellID) bool {
	if !k.Revoked(id) {
		k.host.Publish(k.record(kindAdmission, id, nil))
	}
	return !k.Revoked(id)
}

// trusts reports whether keys may be exchanged with a cell. Cells that are gone qualify: any member can report another as
// gone, and that must not amount to a revocation.
func (k *Keyring) trusts(id wire.CellID) bool {
	member := func(id wire.CellID) bool {
		_, known := k.host.Records().PublicKey(id)
		return known && !k.Revoked(id)
	}
	return !k.Revoked(id) && (member(id) || slices.ContainsFunc(k.admittedBy[id], member) || k.host.SavedPeer(id)) &&
		(k.Admitted == nil || k.Admitted(id))
}

// Review asks MayRevoke again about the revocations that have not taken effect.
func (k *Keyring) Review() {
	if len(k.pending) > 0 || k.host.Epoch().Excludes != k.revocations() {
		k.due = k.host.Now()
	}
}

// ClusterChanged implements controller.Controller.
func (k *Keyring) ClusterChanged() { k.Review() }

// Deadline implements controller.Controller.
func (k *Keyring) Deadline() clock.Instant { return k.due }

// Tick implements controller.Controller.
func (k *Keyring) Tick() {
	if k.due.Reached(k.host.Now()) {
		k.due = clock.Never
		k.pending = slices.DeleteFunc(k.pending, k.apply)
		k.reconcile()
		k.announce()
	}
	k.started = true
}

// reconcile generates a key unless the current one excludes exactly the known revocations.
func (k *Keyring) reconcile() {
	self, excludes := k.host.Self(), k.host.Epoch().Excludes
	switch {
	case k.Revoked(self.ID):
		k.host.Expel(self.ID)
	case self.Booting && k.revocations().Count < excludes.Count: // the records are yet to arrive
	case excludes != k.revocations() || k.exposed:
		k.rotate()
	}
}

func (k *Keyring) rotate() {
	epoch := seal.Epoch{Number: k.host.Epoch().Number + 1, Excludes: k.revocations()}
	k.host.Entropy(epoch.Key[:])
	k.install(epoch, true)
}

func (k *Keyring) install(epoch seal.Epoch, announce bool) {
	k.host.Rekey(epoch)
	k.host.Log(controller.LevelInfo, fmt.Sprintf("switched to cluster key %d", epoch.Number))
	clear(k.answered)
	k.unannounced, k.holders, k.exposed = nil, map[wire.CellID]bool{}, false
	for m := range k.host.Members() {
		// An announcement may not have reached the cells behind NAT, so their home relays repeat it.
		if self := k.host.Self().ID; (announce || slices.Contains(m.Contact.HomeRelays, self)) && m.ID != self &&
			m.State != schema.Gone {
			k.unannounced = append(k.unannounced, m.ID)
		}
	}
	k.announce()
}

// Status implements controller.Controller.
func (k *Keyring) Status(status *api.Status) {
	for _, name := range k.pending {
		if author, _ := schema.WriterOf([]byte(name)); !k.Revoked(author) && !k.host.Self().Booting {
			status.Alarms = append(status.Alarms, api.Alarm{
				Severity: "critical", Text: fmt.Sprintf("ignored a revocation by cell %v that no admin has signed", author),
				Hint: "if an admin made it, repeat it; otherwise revoke that cell",
			})
			break
		}
	}
	status.Cell.KeyRotations = k.host.Epoch().Number
	for i := range status.Cells {
		id, _ := wire.DecodeCellID(status.Cells[i].ID)
		status.Cells[i].Revoked = k.Revoked(id)
	}
}
