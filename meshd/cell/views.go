package cell

import (
	"bytes"
	"errors"
	"slices"
	"strings"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell/membership"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/transport"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
)

// Short names for frequently used types.
type (
	member   = overlay.Member
	register = crdt.Register
)

// views holds the decoded store. It derives from the store alone, so equal stores have equal views (EXEC-2).
type views struct {
	cells     map[wire.CellID]*cellView
	ids       []wire.CellID // keys of cells, ascending
	alive     int           // cached AliveCount; valid if counted
	counted   bool
	conflicts map[string]struct{}            // operator keys in CONFLICT
	values    map[string]map[string]struct{} // key-value keys by workload; see kv.go
	drained   map[wire.CellID]struct{}       // cells drained by an operator

	needsDrained bool // see updateDrains
}

type cellView struct {
	id           wire.CellID
	hasContact   bool
	contact      schema.CellContact
	contactNewer bool // the contact has an unknown critical field
	hasCapacity  bool
	capacity     schema.CellCapacity
	hasStatus    bool
	status       schema.CellStatus

	outSince    clock.Instant // when it became ineligible for placement, or 0
	dampedUntil clock.Instant // end of flap damping
	flaps       int           // consecutive recoveries; each doubles the damping
	returnedAt  clock.Instant // when flap damping last began, or 0
	duplicated  duplicateIDWatch

	restartUntil clock.Instant // end of the grace period of an announced restart
}

func (v *cellView) restarting(now clock.Instant) bool {
	return now < v.restartUntil && v.status.MemberState != schema.Dead
}

// setContact stores a contact. Each new announcement of a restart begins a grace period; republishing the same one does
// not extend it.
func (v *cellView) setContact(now clock.Instant, contact schema.CellContact) {
	if contact.Flags&schema.FlagRestarting == 0 {
		v.restartUntil = 0
	} else if (contact.Flags^v.contact.Flags)&(schema.FlagRestarting|schema.RestartCountMask) != 0 {
		v.restartUntil = now.Add(controller.RestartGrace)
	}
	v.contact = contact
}

// copyTo updates the cell's entry in the member list. A cell without a status counts as alive.
func (v *cellView) copyTo(m *member) {
	m.Flags, m.Candidates = v.contact.Flags, v.contact.Candidates
	m.Reach, m.HomeRelays = v.contact.Reach, v.contact.HomeRelays
	m.RestartUntil = v.restartUntil
	m.Versions = transport.VersionsOf(&v.contact)
	m.MemberState = schema.Alive
	if v.hasStatus {
		m.MemberState, m.StatusIncarnation = v.status.MemberState, v.status.Incarnation
	}
}

func (v *cellView) gone() bool { return v != nil && v.hasStatus && v.status.MemberState == schema.Gone }

func (v *views) init() {
	*v = views{
		cells:     make(map[wire.CellID]*cellView),
		conflicts: make(map[string]struct{}),
		values:    make(map[string]map[string]struct{}),
		drained:   make(map[wire.CellID]struct{}),
	}
}

// addCell creates the view of a cell that has none.
func (v *views) addCell(id wire.CellID) *cellView {
	view := &cellView{id: id}
	v.cells[id] = view
	at, _ := slices.BinarySearch(v.ids, id)
	v.ids = slices.Insert(v.ids, at, id)
	return view
}

// removeCell deletes the view of a cell that has one.
func (v *views) removeCell(id wire.CellID) {
	delete(v.cells, id)
	at, _ := slices.BinarySearch(v.ids, id)
	v.ids = slices.Delete(v.ids, at, at+1)
}

// view updates the view of one key.
func (c *Cell) view(name []byte) {
	family := schema.FamilyOf(name)
	if family.Quiet != nil && family.Quiet(name) {
		return
	}

	key := string(name)
	switch {
	case strings.HasPrefix(key, schema.PrefixHealth):
		c.viewHealth(key)
	case strings.HasPrefix(key, schema.PrefixKV):
		c.viewValue(key)
	case strings.HasPrefix(key, schema.PrefixCell):
		c.viewDrain(key)
	}

	if schema.CategoryOf(name) == schema.Operator {
		c.viewConflict(key)
	}

	c.controllers.keyChanged(family.ID, name)
}

// viewAll rebuilds all views after a snapshot is loaded.
func (c *Cell) viewAll() {
	var names []string
	c.store.Walk("", func(register register) bool {
		names = append(names, string(register.Name()))
		return true
	})

	slices.Sort(names)
	for _, name := range names { // the other views depend on the allow list
		if strings.HasPrefix(name, schema.PrefixMember) {
			c.membership.KeyChanged(schema.FamilyMember, []byte(name))
		}
	}

	c.membership.Update()
	for _, name := range names {
		c.view([]byte(name))
	}
}

// newest returns the value with the highest dot, which is how single-writer keys are read. ok is false for absent and
// deleted keys.
func (c *Cell) newest(name []byte) (value []byte, ok bool) {
	register, found := reader{c}.Get(name)
	if !found {
		return nil, false
	}

	var best wire.Dot
	for raw := register.Entries(); len(raw) > 0; {
		var dot wire.Dot
		var candidate []byte
		dot, candidate, raw, ok = wire.NextEntry(raw)
		if !ok {
			break
		}
		if dot.Sequence >= best.Sequence {
			best, value = dot, candidate
		}
	}

	return value, len(value) > 0
}

func (c *Cell) viewConflict(key string) {
	register, found := reader{c}.Get([]byte(key))
	if found && register.Conflicted() && len(workload.Contenders(register.Values(), bytes.Clone)) > 1 {
		c.views.conflicts[key] = struct{}{}
	} else {
		delete(c.views.conflicts, key)
	}
}

// viewHealth updates a cell's view after a change of its status, contact or capacity. It creates the view with the
// first of them, and deletes it when none is left.
func (c *Cell) viewHealth(key string) {
	id, field, ok := schema.HealthKey(key)
	if !ok {
		return
	}

	view := c.views.cells[id]
	// A removed key creates no view. A revoked cell gets one anyway, in which viewStatus shows it as gone.
	if _, stored := c.store.Get([]byte(key)); view == nil && !stored && !c.membership.Named(id) {
		return
	}
	if view == nil {
		view = c.views.addCell(id)
	}

	c.views.counted = false // the number of alive cells may change
	value, live := c.newest([]byte(key))
	switch field {
	case "status":
		c.viewStatus(view, value, live)
	case "contact":
		contact, err := schema.ParseCellContact(value)

		// The contact of a cell without an admission is stored, but must not make it a member.
		live = live && (id == c.config.Self || c.membership.Standing(id) != membership.Unknown)
		view.hasContact = live && err == nil
		view.contactNewer = live && errors.Is(err, schema.ErrCritical)
		if view.hasContact {
			view.setContact(c.now, contact)
		}

		c.viewIdentity(view)
		c.watchDuplicateID(view, key)
	case "capacity":
		capacity, err := schema.ParseCellCapacity(value)
		view.hasCapacity = live && err == nil
		if view.hasCapacity {
			view.capacity = capacity
		}
	case "root": // the authority reads it from the store
	default:
		return
	}

	c.viewMember(view)
	hasRecords := view.hasContact || view.hasStatus || view.hasCapacity
	if id != c.config.Self && !hasRecords && !c.hasStoredContact(id) {
		c.views.removeCell(id) // its keys were orphans
	}

	c.controllers.clusterChanged()
}

// hasStoredContact reports whether the store has a cell's contact, even one that is not shown.
func (c *Cell) hasStoredContact(id wire.CellID) bool {
	_, found := c.signatures.Contact(id)
	return found
}

// viewStatus applies a cell's status to its view, the member list and the failure detector. live is false if the key is
// absent.
func (c *Cell) viewStatus(view *cellView, value []byte, live bool) {
	status, err := schema.ParseCellStatus(value)

	// Without the signature that it needs, forgetting a cell is only one more report of its failure.
	isForgotten := status.MemberState == schema.Gone && !slices.Contains(status.Claimants, view.id)
	if isForgotten && view.id != c.config.Self && !c.authority.MayForget(view.id, status.Incarnation) {
		status.MemberState = schema.Dead
	}

	// An expelled cell counts as gone. Unlike a stored status, this cannot be refuted.
	if view.id != c.config.Self && c.membership.Standing(view.id) == membership.Expelled {
		status.MemberState, live, err = schema.Gone, true, nil
	}

	view.hasStatus = live && err == nil
	if !view.hasStatus {
		return
	}

	wasGone := view.gone()
	// The high bits of a status incarnation count the cell's runs, and the low bits its refutations.
	if run := status.Incarnation >> schema.StatusIncarnationShift; run > view.status.Incarnation>>schema.StatusIncarnationShift {
		c.transport.PeerRestarted(view.id, run)
	}

	view.status = status
	if view.gone() && !wasGone {
		c.signatures.pruneDue = true
	} else if wasGone && !view.gone() && view.id != c.config.Self {
		// Its records were ignored while it was gone. The session starts after viewMember has made it a member again.
		defer c.resync.Want(view.id)
	}

	c.viewMember(view) // the detector knows only members
	c.detector.StatusChanged(c.now, view.id, status)

	// Another cell has forgotten this one, and no longer waited for it before freeing tombstones.
	if view.id == c.config.Self && status.MemberState == schema.Gone && c.lifecycle.Phase() == Active {
		c.recovery, c.republished = recovery{}, false
		c.lifecycle.Expelled()
	}
}

// viewIdentity detects another machine using this cell's ID.
func (c *Cell) viewIdentity(view *cellView) {
	if view.id == c.config.Self && view.hasContact && view.contact.SecretHash != c.config.SecretHash {
		c.sawOwnIdentity()
	}
}

func (c *Cell) sawOwnIdentity() {
	c.duplicateIDSeen = c.now
	c.alarms.raise(api.AlarmCellDuplicateID.Critical("another machine uses the cell ID of this host, "+c.config.Self.String(),
		"One machine is probably a clone of the other's disk. "+
			"On the clone, stop Colloid, delete the file cell_id, start Colloid and join again."))
}

// viewMember keeps a cell in the member list exactly when it has a contact and is not gone, and copies its contact
// and status into that list.
func (c *Cell) viewMember(view *cellView) {
	if view.id == c.config.Self {
		return
	}

	c.resync.membersChanged = true
	if !view.hasContact || view.gone() {
		if c.members.Get(view.id) != nil {
			c.members.Remove(view.id)
			c.detector.Forget(view.id)
			c.gossip.Forget(view.id)
			c.sessions.Forget(view.id)
			c.transport.Forget(view.id)
			c.persist.peersDirty = true

			// A cell that lost the departure in a power cut would wait for that member during its next boot.
			if view.gone() && c.lifecycle.Phase() == Active {
				c.persist.snapshotUrgent = true
			}
		}

		return
	}

	member := c.members.Get(view.id)
	fresh := member == nil
	if fresh {
		member = c.members.Upsert(view.id)
		if member == nil {
			c.alarms.raise(api.AlarmCellLimit.Critical("the cluster has more hosts than this version supports, "+
				"so this host ignores some of them",
				"Remove some hosts. Dead hosts count until you run `colloid cells forget`."))
			return
		}

		c.persist.peersDirty = true

		// A cell that lost the arrival in a power cut would count its majorities without that member.
		c.persist.snapshotUrgent = c.persist.snapshotUrgent || c.lifecycle.Phase() == Active

		// Keep the address at which the peer was known before its contact arrived.
		if address, _, ok := c.transport.Pending.Address(view.id); ok {
			member.Address = address
			member.Introduced = address
			c.transport.Pending.Remove(view.id)
		}
	}

	// Gossip could not reach the ring successor while it had no home relay, so it needs a session.
	gainedRelay := len(member.HomeRelays) == 0 && len(view.contact.HomeRelays) > 0
	if member.ID == c.resync.successor && gainedRelay {
		c.resync.edgeDue = c.now.Add(edgeDelay)
	}

	previous := member.Candidates
	view.copyTo(member)
	c.members.Revised()
	c.transport.ChooseAddress(member, previous, fresh)
	if fresh && view.hasStatus {
		c.detector.StatusChanged(c.now, view.id, view.status) // the status arrived before the contact
	}
}

// cellIDs returns all known cell IDs in ascending order. The slice is read-only and valid until a view changes.
func (c *Cell) cellIDs() []wire.CellID { return c.views.ids }
