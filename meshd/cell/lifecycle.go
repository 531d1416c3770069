package cell

import (
	"net/netip"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell/admission"
	"colloid.net/meshd/cell/lifecycle"
	"colloid.net/meshd/cell/membership"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/identity"
	"colloid.net/meshd/mesh/seal"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// newLifecycle registers the admission controller, which decides who may join, and returns the lifecycle that uses it.
func newLifecycle(c *Cell) *lifecycle.Lifecycle {
	k := c.config
	c.config.Joining = nil // may be large, and the lifecycle releases it
	rules := admission.New(admission.Options{
		Host: c.Host(), Secret: func() seal.Key { return c.lifecycle.Cluster().Key }, Revocations: c.membership.Revocations,
		Member:  func(id wire.CellID) bool { return c.membership.Standing(id) == membership.Member },
		Entropy: k.Entropy, Wall: k.Wall, Token: k.JoinToken,
	})

	c.Register(rules.Registration())
	c.membership.Revoking = func(done func()) {
		// A revocation invalidates the join keys, so admission needs a new salt. It is written in a new incarnation,
		// because the revoked cell may have forged a stability vector that would erase writes of the present one.
		c.signatures.outrankClaims()
		c.writes.afterRaise(func() {
			rules.EnsureSalt()
			done()
		})
	}

	return lifecycle.New(lifecycleHost{transportHost{c}}, c.transport, rules, lifecycle.Config{
		Self: k.Self, Public: k.Identity.Public(), SecretHash: k.SecretHash, Hostname: k.Hostname, Versions: k.Versions, Loopback: k.Loopback,
		Cluster: k.Cluster, Peers: k.Peers, Joining: k.Joining, Lost: k.Lost, Renewed: k.Renewed,
		JoinToken: k.JoinToken, JoinWindow: k.JoinWindow, LocalNetworks: k.LocalNetworks,
		BootSettle: c.timing.BootSettle, Random: k.Random, Entropy: k.Entropy,
	})
}

// lifecycleHost implements lifecycle.Host.
type lifecycleHost struct{ transportHost }

func (h lifecycleHost) Storage() lifecycle.Storage      { return h.c.config.Storage }
func (h lifecycleHost) NextTicket() uint64              { return h.c.nextTicket() }
func (h lifecycleHost) StorageResult(err error)         { h.c.noteStorage(err) }
func (h lifecycleHost) Restore() bool                   { return h.c.restore() }
func (h lifecycleHost) SaveSnapshot()                   { h.c.saveSnapshot() }
func (h lifecycleHost) StateChanged()                   { h.c.persist.stateDirty = true }
func (h lifecycleHost) CanWrite() bool                  { return h.c.writes.raising == 0 }
func (h lifecycleHost) LastSequence() uint64            { return h.c.issued() }
func (h lifecycleHost) OwnWritesLost()                  { h.c.ownWritesLost() }
func (h lifecycleHost) CellIDs() []wire.CellID          { return h.c.cellIDs() }
func (h lifecycleHost) DeclareGone(id wire.CellID)      { h.c.declareGone(id) }
func (h lifecycleHost) WantSession(peer wire.CellID)    { h.c.resync.Want(peer) }
func (h lifecycleHost) Evacuator() controller.Evacuator { return h.c.controllers.evacuator() }
func (h lifecycleHost) ClearAlarm(code api.AlarmCode)   { h.c.alarms.clear(code) }

func (h lifecycleHost) RaiseAlarm(alarm api.Alarm) { h.c.alarms.raise(alarm) }

func (h lifecycleHost) WritesPending() bool { return len(h.c.writes.pending)+len(h.c.writes.held) > 0 }

func (h lifecycleHost) Enter(cluster Cluster, contacted []netip.Addr, bootstrapped bool) lifecycle.ClusterState {
	c := h.c
	c.dropPending()
	c.persist, c.recovery, c.republished = persistState{}, recovery{done: bootstrapped}, false
	c.enter(cluster, contacted)
	return lifecycle.ClusterState{Store: c.store, Members: c.members, Sessions: c.sessions}
}

func (h lifecycleHost) Record(id wire.CellID) lifecycle.Record {
	record := lifecycle.Record{Contact: h.Contact(id)}
	if view := h.c.views.cells[id]; view != nil && view.hasStatus {
		record.Status = &view.status
	}
	return record
}

func (h lifecycleHost) Admit(key identity.PublicKey) []byte { return h.c.membership.Admit(key) }
func (h lifecycleHost) Revoked(id wire.CellID) bool         { return h.c.membership.Revoked(id) }
func (h lifecycleHost) MergeAdmission(record []byte)        { h.c.mergeTrustedMembership(0, record) }

func (h lifecycleHost) Admitted() bool {
	h.c.membership.Update()
	return h.c.membership.Standing(h.c.config.Self) != membership.Unknown
}

func (h lifecycleHost) Activated() {
	h.c.membership.Review()
	h.c.membership.Update()
	h.c.republish()
	h.c.controllers.clusterChanged()
}

func (h lifecycleHost) PhaseChanged() {
	h.c.statusIncarnation++
	h.c.announceSelf()
	h.c.controllers.clusterChanged()
}

func (h lifecycleHost) IsGossiping() bool {
	return h.c.gossip.Deadline() != clock.Never || h.c.late.deadline() != clock.Never
}

func (h lifecycleHost) Departed() {
	h.c.announceDeparture()
	h.c.withdrawDrain()
}

func (h lifecycleHost) Export(name string, value []byte) []byte {
	return h.c.controllers.writes(name).Export(name, value)
}

// Import implements lifecycle.Writer. It writes a key from the previous cluster without superseding any value, and
// returns false if the store is full. since is the sequence of this cell's last dot before the join.
func (h lifecycleHost) Import(name string, value, environment []byte, since uint64) bool {
	c := h.c
	if register, found := c.store.Get([]byte(name)); found {
		if wire.ContextLookup(register.Context(), c.config.Self) > since {
			return true // a previous run has imported the key
		}
		if present, live := register.Live(); live && string(present) == string(value) {
			return true // both clusters have the same value
		}
	}

	value = c.controllers.writes(name).Import(name, value, environment)
	dot := c.nextDot()
	record := wire.Record{
		KeyHash: c.store.Hash([]byte(name)), Name: []byte(name), EntryCount: 1,
		Entries: c.signatures.entry([]byte(name), value, dot), Context: wire.AppendDot(nil, dot),
	}
	if c.store.Merge(&record).Rejected {
		c.counters.rejected++
		return false
	}

	c.config.Storage.AppendWrite(c.nextTicket(), wire.AppendStateRecord(nil, &record))
	c.ownStable()
	c.changed(record.Name, change{spread: true})
	return true
}

func (h lifecycleHost) ConflictedKey() (first string) {
	for key := range h.c.views.conflicts {
		if schema.CategoryOf([]byte(key)) == schema.Operator && (first == "" || key < first) {
			first = key
		}
	}
	return first
}
