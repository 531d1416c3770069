// Package authority is the controller that enforces operator signatures after "colloid trust init".
//
// Statements replicate in keys of their own, where a merge checks only the signature. The controller feeds them to a
// trust.Store and presents its heads to the rest of the cell in place of the registers of workloads and volume
// removals. Those registers are then never read, so forging their values, tombstones or contexts has no effect.
package authority

import (
	"cmp"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/identity"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
)

// transition is how long the previous members and workloads stay visible after a new roster, which may overtake the
// statements that were signed for it.
const transition = time.Minute

// Host is the controller's cell.
type Host interface {
	controller.Host
	// Reread reports a key as changed to all controllers, at the end of the current input.
	Reread(name string)
	// MembershipChanged reports new answers of Admitted or MayRevoke.
	MembershipChanged()
	// HasState reports whether the store has ever been complete, even if the cell is booting now.
	HasState() bool
	// Replacing prepares to add a workload's current spec to its revision history. The result completes that.
	Replacing(key string, value []byte) func()
}

// Config holds the controller's saved state and its observer. All fields are optional.
type Config struct {
	TrustStore *trust.Store // with the host's pin applied
	Limits     trust.Limits
	CellKey    trust.Key // this cell's identity
	Accepted   func(*trust.Statement)
	// Signed is told of each statement that is news, with the name of its signer.
	Signed func(s *trust.Statement, signer string)
}

// refusal is a stored statement that the trust store has not accepted.
type refusal struct {
	*trust.Statement
	reason error
	since  clock.Instant // 0 if it was part of the state at boot

	isUndone bool // it was in effect, until an older change was signed again for a new roster
}

// Controller implements controller.Controller and controller.Authority.
type Controller struct {
	controller.Base
	host     Host
	cellKey  trust.Key
	accepted func(*trust.Statement)
	signed   func(*trust.Statement, string)

	trustStore    *trust.Store
	pinError      error
	version       uint64
	active        bool // a root key is known, so operators sign
	hasAdmissions bool // the trust store has at least one
	notifyDue     bool // Republish and MembershipChanged are due
	deferred      bool // statements are waiting for the first sync to finish, or are being replayed after it
	started       clock.Instant

	registers      map[string]crdt.Register
	refused        map[string]refusal   // by key
	footprints     map[string]footprint // of all stored statements, by key
	previous       []wire.CellID        // the members before the current roster
	transitionEnds clock.Instant        // clock.Never outside a transition
	next           nextEpoch

	wholeSince   clock.Instant // since when all members are in service, or clock.Never
	fileRevision fileRevision

	outliers     []wire.CellID // see FollowsOtherRoot
	recountRoots bool          // countRoots is due

	bundles        bundleJudge
	verdictChanged bool   // since the last Tick
	offer          []byte // of the local controld
	offerExpires   clock.Instant

	unsigned   string // the last register that a peer changed without a signature
	unsignedAt clock.Instant
}

// New returns a controller. Register it before the controllers that read workloads.
func New(host Host, config Config) *Controller {
	c := &Controller{host: host, trustStore: config.TrustStore, accepted: config.Accepted, transitionEnds: clock.Never}
	c.cellKey, c.signed = config.CellKey, config.Signed
	c.bundles.limits, c.offerExpires = config.Limits, clock.Never
	if c.trustStore == nil {
		c.trustStore = new(trust.Store)
	}
	return c
}

// Registration describes the controller to the cell.
func (c *Controller) Registration() controller.Registration {
	return controller.Registration{
		Controller: c, Families: []schema.FamilyID{schema.FamilyTrust}, Verify: c.verify,
		Commands: map[api.Code]controller.Command{
			api.CodeTrust: c.viewCommand, api.CodeStatement: c.statementCommand,
			api.CodeControlOffer: c.offerCommand, api.CodeControlPublish: c.publishCommand,
		},
	}
}

// TrustStore returns the trust store, which the caller must not modify, and a number that changes with it.
func (c *Controller) TrustStore() (trustStore *trust.Store, version uint64) {
	return c.trustStore, c.version
}

// Reset implements controller.Controller.
func (c *Controller) Reset() {
	if cluster := trust.ID(c.host.Self().Cluster); c.trustStore.Cluster != cluster {
		c.trustStore = &trust.Store{Pinned: c.trustStore.Pinned, Root: c.trustStore.Pinned, Cluster: cluster}
	}

	c.registers, c.refused, c.hasAdmissions = map[string]crdt.Register{}, map[string]refusal{}, false
	c.active, c.started, c.transitionEnds, c.previous = !c.trustStore.Root.IsZero(), c.host.Now(), clock.Never, nil
	c.wholeSince, c.footprints = clock.Never, map[string]footprint{}
	for _, subject := range slices.Sorted(maps.Keys(c.trustStore.Heads)) {
		c.project(subject)
	}

	c.bundleChanged()
}

// SetPin applies host policy. While err is set, no new signed revision of a workload takes effect. err does not block
// the unsigned revisions of a cell that knows no root key. Call it inside Cell.Do.
func (c *Controller) SetPin(root trust.Key, err error) {
	if root == c.trustStore.Pinned && fmt.Sprint(err) == fmt.Sprint(c.pinError) {
		return
	}

	c.trustStore.Pin(root)
	c.pinError = err
	c.version++
	c.activate()

	// A pin was removed before any statement was accepted, so it was a mistake. The unsigned registers apply again.
	if c.active && c.trustStore.Root.IsZero() && len(c.trustStore.Heads) == 0 {
		c.active = false
		clear(c.registers)
		c.host.Store().Walk("", func(r crdt.Register) bool { c.host.Reread(string(r.Name())); return true })
	}

	c.replay()
}

func (c *Controller) decode(raw []byte) (*trust.Statement, error) {
	s, err := trust.Decode(raw)
	if err == nil && s.Cluster != c.trustStore.Cluster {
		return nil, errors.New("the statement belongs to another cluster")
	}
	return s, err
}

func (c *Controller) verify(name []byte, e crdt.Entry) crdt.Verdict {
	s, err := c.decode(slices.Concat(e.Proof, e.Value))
	if err != nil || len(e.Proof) != trust.ProofSize || schema.PrefixTrust+s.Slot() != string(name) {
		return crdt.Forged
	}
	if c.trustStore.Retired(s) {
		return crdt.Ignored
	}
	return crdt.Valid
}

// statementIn returns the statement in a register, or nil.
func (c *Controller) statementIn(r crdt.Register) *trust.Statement {
	e := r.SignedEntry()
	s, _ := c.decode(slices.Concat(e.Proof, e.Value))
	return s
}

// syncing reports whether arriving keys may be old ones: those loaded from disk during the input that called Reset, and
// those that arrive while the cell awaits its state.
func (c *Controller) syncing() bool {
	self := c.host.Self()
	awaitsState := self.Booting && !self.MayStart && !self.Authoritative
	return c.host.Now() == c.started || awaitsState
}

// KeyChanged implements controller.Controller.
func (c *Controller) KeyChanged(_ schema.FamilyID, name []byte) {
	if c.trustStore.Epoch == 0 && c.syncing() {
		// The trust store has no roster yet, and the first to arrive may be an old one, which would admit the statements of
		// operators who have since been removed. Tick replays the statements after the sync.
		c.deferred = true
		return
	}

	r, found := c.host.Store().Get(name)
	if !found {
		slot := strings.TrimPrefix(string(name), schema.PrefixTrust) // it was retired, or dropped as an orphan
		delete(c.refused, slot)
		delete(c.footprints, slot)
		return
	}

	s := c.statementIn(r)
	if s == nil {
		return
	}

	c.footprints[s.Slot()] = footprintOf(s)
	fresh := !c.syncing()
	if changed := c.add(s, fresh); !changed {
		return
	}

	switch {
	case s.Governs():
		c.retry() // it may authorize statements that arrived before it
	case s.Subject == trust.SubjectBundle:
		c.releaseHeld() // it may prove that held revisions were committed
	}
}

// replay offers the trust store every stored statement.
func (c *Controller) replay() {
	defer func() { c.deferred, c.notifyDue = false, true }()
	c.host.Store().Walk(schema.PrefixTrust, func(r crdt.Register) bool {
		if s := c.statementIn(r); s != nil {
			c.footprints[s.Slot()] = footprintOf(s)
			c.refused[s.Slot()] = refusal{Statement: s, since: c.refused[s.Slot()].since}
		}
		return true
	})
	c.retry()
}

// retry offers the trust store the refused statements again.
func (c *Controller) retry() {
	order := func(a, b refusal) int { return trust.Compare(a.Statement, b.Statement) }

	// A new root key or a newly verified bundle may admit statements that came earlier in the same pass.
	for again := true; again; {
		root, verified := c.trustStore.Root, c.bundles.verified
		for _, r := range slices.SortedFunc(maps.Values(c.refused), order) {
			c.addKnown(r.Statement)
		}
		again = root != c.trustStore.Root || verified != c.bundles.verified
	}
}

// addKnown is like add for a statement that has not just arrived, so a refusal gets no new time.
func (c *Controller) addKnown(s *trust.Statement) { c.add(s, false) }

// add offers the trust store a statement, and reports whether the trust store changed. A refused statement is kept for retry.
// fresh is set if the statement has just arrived, and not with a sync; only then is the time of a refusal recorded.
func (c *Controller) add(s *trust.Statement, fresh bool) (changed bool) {
	if s.Subject == trust.SubjectRoster && s.Epoch > 0 && c.trustStore.Root.IsZero() {
		c.trustStore.Root = s.Signer // without a pin, trust on first use
		c.activate()
	}

	var members []wire.CellID // those admitted so far, who stay admitted during the transition to a new roster
	if s.Subject == trust.SubjectRoster {
		members = c.admittedMembers()
	}

	replaced := c.trustStore.Heads[s.Subject]
	changed, err := c.addUnlessBlocked(s)
	if err != nil {
		c.refuse(s, err, fresh)
		return false
	}

	delete(c.refused, s.Slot())
	if !changed {
		return false
	}

	c.next.noteChange(s, c.trustStore)

	// s may have displaced a newer change, which was acknowledged after the signer of s had read the state. That change is lost.
	// The first leader of a control plane chooses stamps of its own.
	for _, old := range replaced {
		isSignedAgain := c.fromEarlierPlane(old) || (old.Epoch < s.Epoch && !c.bundles.enabled)
		if isSignedAgain && old.IsWorkload() && old.Stamp > s.Stamp {
			c.refused[old.Slot()] = refusal{Statement: old, since: c.host.Now(), isUndone: true}
		}
	}

	// deferred stays set while replay adds the statements from the first sync. A roster among them is not a change, so
	// it starts no transition.
	if s.Subject == trust.SubjectRoster && !c.deferred {
		c.previous, c.transitionEnds = members, c.host.Now().Add(transition)
	}
	if s.Subject == trust.SubjectRoster || s.Subject == trust.SubjectBundle {
		c.bundleChanged()
	}
	if s.Subject == trust.SubjectBundle {
		return true // too frequent to save or to send to runnerd, and the store has it
	}

	c.version++
	c.project(s.Subject)
	if c.accepted != nil {
		c.accepted(s)
	}
	if !c.deferred && !c.syncing() { // the statements of a sync are no news
		c.logAccepted(s)
		c.announce(s, replaced)
	}

	if slices.ContainsFunc(replaced, s.Forgets) {
		c.reconsider(s.Subject)
	}

	return true
}

// reconsider offers the trust store the stored statements about a subject again. A statement that only a forgotten one had
// replaced is in effect on every cell that never saw the forgotten one, so it must take effect here too.
func (c *Controller) reconsider(subject string) {
	for _, slot := range slices.Sorted(maps.Keys(c.footprints)) {
		if c.footprints[slot].subject != subject {
			continue
		}

		r, found := c.host.Store().Get([]byte(schema.PrefixTrust + slot))
		if !found {
			continue
		}
		if s := c.statementIn(r); s != nil {
			c.addKnown(s)
		}
	}
}

// logAccepted logs a statement that changes who may deploy.
func (c *Controller) logAccepted(s *trust.Statement) {
	signer, _ := c.trustStore.Entry(s.Signer)
	switch {
	case s.Subject == trust.SubjectRoot:
		c.host.Log(controller.LevelWarning, "following a new root key", "root", c.trustStore.Root, "reason", "the previous root has signed it")
	case s.Subject == trust.SubjectRoster:
		c.host.Log(controller.LevelInfo, "following a new roster", "epoch", s.Epoch)
	case s.Disables():
		c.host.Log(controller.LevelWarning, "refusing the commands of a key", "key", strings.TrimPrefix(s.Subject, trust.PrefixDisabled),
			"reason", "the root is removing it")
	case s.Subject == trust.SubjectFreeze:
		c.host.Log(controller.LevelInfo, "changing the freeze", "frozen", c.trustStore.Frozen(), "operator", signer.Name)
	}
}

// announce names the signer of a change. After a new roster, an admin signs all statements again, and is not their author.
func (c *Controller) announce(s *trust.Statement, replaced []*trust.Statement) {
	isRepeated := func(old *trust.Statement) bool {
		return old.Epoch < s.Epoch && old.Stamp == s.Stamp && slices.Equal(old.Value, s.Value)
	}
	if s.Subject != trust.SubjectRoster && slices.ContainsFunc(replaced, isRepeated) {
		return
	}

	signer := c.trustStore.SignerOf(s)
	c.host.Log(controller.LevelInfo, "accepting a signed statement", "subject", s.Subject, "empty", len(s.Value) == 0, "signer", signer)
	if c.signed != nil {
		c.signed(s, signer)
	}
}

// admittedMembers returns the members that count as admitted now.
func (c *Controller) admittedMembers() (ids []wire.CellID) {
	for m := range c.host.Members() {
		if c.Admitted(m.ID) {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// addUnlessBlocked adds s to the trust store, unless it is a workload that a faulty pin or a hold blocks.
func (c *Controller) addUnlessBlocked(s *trust.Statement) (changed bool, err error) {
	if c.pinError != nil && s.IsWorkload() {
		return false, c.pinError
	}
	if c.bundles.holds(s) && !c.trustStore.Obsolete(s) {
		// A statement that is also unauthorized is refused for that reason.
		return false, cmp.Or(c.trustStore.Authorize(s), errHeld)
	}
	return c.trustStore.Add(s)
}

// refuse keeps s for retry. It records the time only for a refusal that should raise an alarm; see add for fresh.
func (c *Controller) refuse(s *trust.Statement, reason error, fresh bool) {
	r := c.refused[s.Slot()]
	r.Statement, r.reason = s, reason
	if r.isUndone {
		c.refused[s.Slot()] = r
		return
	}

	pastEpoch := s.Epoch < c.trustStore.Epoch
	inTransition := c.transitionEnds != clock.Never
	overtakenByRoster := pastEpoch && inTransition && !c.fromEarlierPlane(s)

	lateBundle := pastEpoch && s.Subject == trust.SubjectBundle
	switch {
	case overtakenByRoster, lateBundle, reason == errHeld:
		r.since = 0 // these happen without any forgery
	case fresh:
		r.since = c.host.Now()
	}

	c.refused[s.Slot()] = r
}

// activate stops reading the unsigned registers. Their current values stay visible during the transition.
func (c *Controller) activate() {
	if c.active || c.trustStore.Root.IsZero() {
		return
	}

	c.host.Store().Walk("", func(r crdt.Register) bool {
		if schema.NeedsSignature(r.Name()) {
			c.registers[string(r.Name())] = crdt.NewRegister(r.KeyHash(), r.Name(), r.Entries())
		}
		return true
	})

	c.active, c.transitionEnds = true, c.host.Now().Add(transition)
}

// project makes the trust store's current statements about a subject visible to the cell. A workload or a volume removal
// becomes a register with one entry for each distinct statement. Any other subject, such as an admission, has no
// register and may change the membership instead.
func (c *Controller) project(subject string) {
	name := []byte(subject)
	if subject == trust.SubjectDeleted {
		c.dropDeleted()
		return
	}
	if !schema.NeedsSignature(name) {
		c.rereadStatus(subject)
		c.notifyDue = true
		c.hasAdmissions = c.hasAdmissions || strings.HasPrefix(subject, trust.PrefixAdmit)
		return
	}

	var entries []byte
	heads := c.trustStore.Heads[subject]
	for i, s := range heads {
		same := func(o *trust.Statement) bool {
			return o.Cell == s.Cell && o.Stamp == s.Stamp && slices.Equal(o.Value, s.Value)
		}
		if !slices.ContainsFunc(heads[:i], same) {
			entries = wire.AppendEntry(entries, wire.Dot{Actor: wire.CellID(s.Cell), Sequence: uint64(s.Stamp)}, s.Value)
		}
	}

	c.registers[subject] = crdt.NewRegister(c.host.Store().Hash(name), name, entries)
	c.host.Reread(subject)
}

// Deadline implements controller.Controller.
func (c *Controller) Deadline() clock.Instant {
	hasWork := c.notifyDue || c.recountRoots || c.verdictChanged
	if hasWork || (c.deferred && !c.syncing()) {
		return c.host.Now()
	}
	return min(c.transitionEnds, c.offerExpires, c.bundles.deadline())
}

// Tick implements controller.Controller. It replays the statements that waited for the first sync, acts on a new verdict
// on the control plane's bundles, reports changes of membership, and ends the transition to a new roster.
func (c *Controller) Tick() {
	if c.deferred && !c.syncing() {
		c.replay()
	}

	c.judgeBundle()
	if c.verdictChanged {
		c.verdictChanged = false
		c.notifyDue = true
		c.releaseHeld()
		c.host.Readvertise()
	}

	if c.offerExpires.Reached(c.host.Now()) { // the local controld has stopped renewing its offer
		c.offer, c.offerExpires = nil, clock.Never
		c.Republish()
	}
	if c.recountRoots {
		c.countRoots()
		c.checkWhole()
		c.compareRevisions()
	}

	if c.notifyDue {
		c.notifyDue = false
		c.Republish()
		c.host.MembershipChanged()
	}

	if c.transitionEnds.Reached(c.host.Now()) {
		c.endTransition()
	}
}

// endTransition drops the previous members, and the workloads that have no signed statement. Without a roster none can
// have one, so they stay.
func (c *Controller) endTransition() {
	c.transitionEnds, c.previous = clock.Never, nil
	c.notifyDue = true
	for _, key := range slices.Sorted(maps.Keys(c.registers)) {
		if c.trustStore.Heads[key] == nil && c.trustStore.Epoch != 0 {
			delete(c.registers, key)
			c.host.Reread(key)
		}
	}
}

// Active implements controller.Authority.
func (c *Controller) Active() bool { return c.active }

// Registers returns the verified values of the keys that schema.NeedsSignature selects.
func (c *Controller) Registers() map[string]crdt.Register { return c.registers }

// Permits implements controller.Authority.
func (c *Controller) Permits(key string, spec []byte) bool {
	return !c.requiresSignatures() || c.trustStore.Permits(key, spec) == nil
}

// requiresSignatures reports whether the cluster has a root key, or may have one among the deferred statements.
func (c *Controller) requiresSignatures() bool { return c.active || c.deferred }

// Admitted implements controller.Authority. Until an admin has admitted some cell, every cell counts as admitted.
func (c *Controller) Admitted(id wire.CellID) bool {
	if !c.hasAdmissions || slices.Contains(c.previous, id) {
		return true
	}

	heads := c.admissions(id)
	// Comparing with this cell's own admission, and not the roster, lets a cell finish an interrupted sync.
	own := c.admissions(c.host.Self().ID)
	return len(heads) > 0 && (len(own) == 0 || heads[0].Epoch >= own[0].Epoch)
}

// admissions returns the statements that admit a cell. It allocates nothing, because every look at a member calls it.
func (c *Controller) admissions(id wire.CellID) []*trust.Statement {
	var number [8]byte
	binary.BigEndian.PutUint64(number[:], uint64(id))

	var subject [len(trust.PrefixAdmit) + 2*len(number)]byte
	hex.Encode(subject[copy(subject[:], trust.PrefixAdmit):], number[:])
	return c.trustStore.Heads[string(subject[:])]
}

// Impersonates reports whether an admission gives a cell's ID to another key. An ID is only the first 64 bits of a key.
func (c *Controller) Impersonates(id wire.CellID, key trust.Key) bool {
	if !c.hasAdmissions {
		return false
	}

	return slices.ContainsFunc(c.admissions(id), func(s *trust.Statement) bool {
		return len(s.Value) == len(key) && trust.Key(s.Value) != key
	})
}

// ProvesRevocation reports whether statement is an admin's revocation of a cell, and adds it to the trust store if so. A
// revocation carries its statement, because a cell that was offline receives it before it can sync.
func (c *Controller) ProvesRevocation(id wire.CellID, statement []byte) bool {
	s, err := c.decode(statement)
	if err != nil || s.Subject != trust.PrefixRevoke+id.String() || c.trustStore.Authorize(s) != nil {
		return false
	}
	c.addKnown(s)
	return true
}

// MayForget reports whether other cells may mark a cell as gone at an incarnation of its status. What an admin has
// admitted, only an admin can forget. A cell that returns has a new incarnation, so the statement cannot be used again.
func (c *Controller) MayForget(id wire.CellID, incarnation uint32) bool {
	if c.admissions(id) == nil {
		return true
	}

	return slices.ContainsFunc(c.trustStore.Heads[trust.PrefixForget+id.String()], func(s *trust.Statement) bool {
		return string(s.Value) == fmt.Sprint(incarnation)
	})
}

// rereadStatus has the status of a gone cell judged again, if a subject bears on MayForget.
func (c *Controller) rereadStatus(subject string) {
	text := strings.TrimPrefix(strings.TrimPrefix(subject, trust.PrefixAdmit), trust.PrefixForget)
	id, isCell := wire.DecodeCellID(text)
	if !isCell || id == c.host.Self().ID {
		return
	}

	value, _ := c.host.Value(schema.StatusKey(id))
	status, err := schema.ParseCellStatus(value)
	if err == nil && status.MemberState == schema.Gone {
		c.host.Reread(schema.StatusKey(id))
	}
}

// MayRevoke reports whether the revocation of a cell is in the trust store, or needs no signature.
func (c *Controller) MayRevoke(id wire.CellID) bool {
	return !c.requiresSignatures() || c.trustStore.Heads[trust.PrefixRevoke+id.String()] != nil
}

// UnknownSigner reports whether a stored statement was refused, and neither the root nor an operator has signed it.
func (c *Controller) UnknownSigner(name []byte) bool {
	r, refused := c.refused[strings.TrimPrefix(string(name), schema.PrefixTrust)]
	if !refused {
		return false
	}
	_, listed := c.trustStore.Entry(r.Signer)
	return !listed && r.Signer != c.trustStore.Root
}

// Credentials returns the keys of the statements that a peer needs before it can judge statements about the given
// subjects, followed by the keys of those statements.
func (c *Controller) Credentials(subjects []string) (names []string) {
	var statements []*trust.Statement
	for subject, heads := range c.trustStore.Heads {
		signedByRoot := len(heads) > 0 && heads[0].NeedsRoot()
		if signedByRoot || slices.Contains(subjects, subject) {
			statements = append(statements, heads...)
		}
	}

	slices.SortFunc(statements, trust.Compare)
	for _, s := range statements {
		names = append(names, schema.PrefixTrust+s.Slot())
	}

	return names
}

// Authorizes reports whether an entry holds a statement that the root or one of its operators may make.
func (c *Controller) Authorizes(e crdt.Entry) bool {
	s, err := c.decode(slices.Concat(e.Proof, e.Value))
	if err != nil || !c.active {
		return false
	}
	return !s.IsWorkload() && c.trustStore.Authorize(s) == nil
}

// Deferred reports whether stored statements are waiting for the first sync to finish.
func (c *Controller) Deferred() bool { return c.deferred }

// MayRestore reports whether requests from a cell may overwrite or discard the data of volumes.
func (c *Controller) MayRestore(id wire.CellID) bool {
	return c.permitsNow(trust.PrefixRestore + id.String())
}

// MayReadBackups reports whether a cell may read the definitions, secrets and images in backups.
func (c *Controller) MayReadBackups(id wire.CellID) bool {
	return c.permitsNow(trust.PrefixRead + id.String())
}

// permitsNow reports whether a subject's value is a Unix time that has not come yet.
func (c *Controller) permitsNow(subject string) bool {
	return !c.active || slices.ContainsFunc(c.trustStore.Heads[subject], func(s *trust.Statement) bool {
		until, _ := strconv.ParseInt(string(s.Value), 10, 64)
		return c.host.Wall().Unix() < until
	})
}

// SignedTransfer returns the signed transfer to a volume whose files a cell may list and export, or "".
func (c *Controller) SignedTransfer(volume string, reader wire.CellID) string {
	if !c.active {
		return ""
	}

	for _, s := range c.trustStore.Heads[trust.PrefixTransfer+volume] {
		if t, err := api.ParseTransfer(string(s.Value)); err == nil && t.Reader == uint64(reader) {
			return t.String()
		}
	}
	return ""
}

// MayTransfer reports whether a cell may open the named stream to the backup unit of another; see api.Transfer.
func (c *Controller) MayTransfer(stream string, owner, unit wire.CellID) bool {
	if !c.active {
		return true
	}

	permits := func(s *trust.Statement) bool {
		t, err := api.ParseTransfer(string(s.Value))
		return err == nil && t.Owner == uint64(owner) && t.Unit == uint64(unit) && t.StreamName() == stream
	}
	for subject, heads := range c.trustStore.Heads {
		if strings.HasPrefix(subject, trust.PrefixTransfer) && slices.ContainsFunc(heads, permits) {
			return true
		}
	}
	return false
}

// Open authorizes an encoded statement about a key. It returns its value and a function that stores it.
func (c *Controller) Open(key string, statement []byte) (value []byte, write func(done func(error)), err error) {
	s, err := c.decode(statement)
	switch {
	case err != nil:
		return nil, nil, err
	case c.trustStore.Retired(s):
		return nil, nil, errors.New("this revision is older than a deletion\n  Check the clock of your machine.")
	case s.Subject != key || c.trustStore.Obsolete(s):
		return nil, nil, errors.New("a newer signed revision has retired this one")
	case c.pinError != nil:
		return nil, nil, c.pinError
	}

	if err := c.checkSigner(s); err != nil {
		return nil, nil, err
	}
	if err := c.trustStore.Authorize(s); err != nil {
		return nil, nil, err
	}

	return s.Value, func(done func(error)) { c.store(s, done) }, c.checkQuota(s)
}

func (c *Controller) store(s *trust.Statement, done func(error)) {
	key := schema.PrefixTrust + s.Slot()
	c.host.WriteSigned(key, s.Value, s.Encode()[:trust.ProofSize], func(err error) {
		c.KeyChanged(schema.FamilyTrust, []byte(key)) // the reply must reflect the write
		done(err)
	})
}

// statementCommand stores a signed statement from the CLI.
func (c *Controller) statementCommand(payload []byte, reply func(controller.Response)) {
	s, err := c.decode(payload)
	if err == nil {
		err = c.checkStorable(s)
	}
	if err != nil {
		reply(controller.Failure(api.ErrorInvalid, err.Error()))
		return
	}

	if err := c.next.admit(s, c.trustStore); err != nil {
		reply(controller.Failure(api.ErrorBusy, err.Error()))
		return
	}

	// A key's workloads may have filled the disk, so it is disabled even if the write fails.
	if s.Disables() {
		c.addKnown(s)
	}

	c.store(s, func(err error) {
		if err != nil {
			reply(c.host.WriteFailure(s.Subject, err))
			return
		}
		reply(controller.Response{})
	})
}

// viewCommand returns the trust store, reduced to the subjects with the given prefix and the statements that govern them.
func (c *Controller) viewCommand(subject []byte, reply func(controller.Response)) {
	// Refuse only while the trust store may be incomplete, and not for as long as the cell is booting: a hostile member can
	// keep a cell booting, and its revocation begins with this command.
	if !c.host.HasState() || c.deferred {
		reply(controller.Syncing())
		return
	}

	self := c.host.Self()
	view := trust.View{Store: *c.trustStore.Clone(), Cell: trust.ID(self.ID), Isolated: self.Isolated || self.Revoked,
		CellKey: c.cellKey, Skewed: c.bundles.enabled && c.mostCellsSkewed(), Settled: c.isSettled()}
	if len(subject) == 0 {
		view.Keys = c.memberKeys()
	}

	for other, heads := range view.Heads {
		if !strings.HasPrefix(other, string(subject)) && !heads[0].Governs() {
			delete(view.Heads, other)
			delete(view.History, other)
			delete(view.Claims, other)
		}
	}

	reply(controller.JSON(view))
}

// memberKeys returns the keys that have signed the members' contacts.
func (c *Controller) memberKeys() map[trust.ID]trust.Key {
	keys := map[trust.ID]trust.Key{}
	for m := range c.host.Members() {
		contact, found := c.host.Store().Get([]byte(schema.ContactKey(m.ID)))
		if found && contact.Signed() {
			keys[trust.ID(m.ID)] = trust.Key(identity.Signer(contact.SignedEntry()))
		}
	}
	return keys
}
