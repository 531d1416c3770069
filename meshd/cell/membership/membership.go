// Package membership is the controller that maintains the allow list: the public keys with which this cell talks.
//
// The founder is a member, and so is every key that a member has admitted. A revocation removes a cell, and with it
// every cell that has no other chain of admissions. Once operators sign admissions, the cells that they have admitted
// take the founder's place, and every revocation removes the cells that they have not admitted.
//
// The list is a function of the stored records and does not depend on their order, so cells with equal stores agree on
// it. See docs/design/identity.md.
package membership

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"

	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/identity"
	"colloid.net/meshd/mesh/transport"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// RecordsReserved is the number of membership records that are stored even if the store is otherwise full.
const RecordsReserved = 16384

// Host extends controller.Host with the cell's identity and sessions.
type Host interface {
	controller.Host
	Public() identity.PublicKey
	Founder() identity.PublicKey
	Entropy([]byte)
	// ProvesRevocation reports whether statement is an admin's revocation of target.
	ProvesRevocation(target wire.CellID, statement []byte) bool
	// IsDisabled reports whether the signer of a statement may give no more commands.
	IsDisabled(statement []byte) bool
	// Impersonates reports whether an admin has admitted another key with the same ID.
	Impersonates(identity.PublicKey) bool
	// MayRevoke reports whether an admin has revoked target, or none needs to.
	MayRevoke(target wire.CellID) bool
	// Credentials returns the keys of the roster's statements and of those about the given subjects, in order.
	Credentials(subjects []string) []string
	// FirstSync reports whether the cell has joined and not yet received the cluster's state.
	FirstSync() bool
	// StandingChanged reports that a cell, which may be this one, has been admitted or expelled.
	StandingChanged(wire.CellID)
	// HasRevocations reports whether a peer is known to have applied all binding revocations.
	HasRevocations(peer wire.CellID) bool
	// HasState reports whether the store has ever been complete, even if the cell is booting now.
	HasState() bool
}

// Standing is a cell's relation to the allow list.
type Standing uint8

// Standings.
const (
	Unknown  Standing = iota // no chain of admissions is known; it may be yet to arrive
	Member                   // on the allow list
	Expelled                 // revoked, or admitted only through a revoked cell
)

// Controller implements controller.Controller.
type Controller struct {
	controller.Base
	// Secrets describes the stored secrets, without their values. It is optional; set it before the cell starts.
	Secrets func() []string

	// Revoking is called after this cell has revoked another. The command replies when it calls done. It is optional.
	Revoking func(done func())

	host  Host
	graph graph
	stale bool // the fields below must be computed again

	chains       map[key]*record // see graph.history
	members      map[key]bool
	standings    map[wire.CellID]Standing
	revoked      map[wire.CellID][]*record // revocations that have taken effect, by target
	unauthorized []*record                 // revocations that lack an operator's signature
	digest       uint64
	briefing     [][]byte                    // nil until needed
	keepsNeeded  int                         // keeps that the last SurplusKeeps has left
	dissent      map[wire.CellID]wire.CellID // a revocation that each of these members has refused; see NoteDissent
	revoking     bool                        // a revoke command is writing its records
}

// New returns a controller.
func New(host Host) *Controller { return &Controller{host: host} }

// Registration describes the controller to the cell.
func (c *Controller) Registration() controller.Registration {
	return controller.Registration{
		Controller: c, Families: []schema.FamilyID{schema.FamilyMember},
		Commands: map[api.Code]controller.Command{api.CodeRevoke: c.command},
	}
}

// Reset implements controller.Controller.
func (c *Controller) Reset() {
	founder := c.host.Founder()
	*c = Controller{
		Secrets: c.Secrets, Revoking: c.Revoking, host: c.host, graph: newGraph(founder), stale: true,
		chains: map[key]*record{founder: nil}, members: map[key]bool{founder: true},
		standings: map[wire.CellID]Standing{founder.ID(): Member},
		dissent:   map[wire.CellID]wire.CellID{},
	}
}

// KeyChanged implements controller.Controller.
func (c *Controller) KeyChanged(_ schema.FamilyID, name []byte) {
	known := c.graph.records[string(name)]
	register, stored := c.host.Store().Get(name)
	if known != nil && !stored {
		c.graph.remove(known)
		c.stale = true
	}

	// A record's name derives from its value, so a known record never changes.
	if known != nil || !stored || !register.Signed() {
		return
	}

	entry := register.SignedEntry()
	if r, ok := parseRecord(string(name), identity.Signer(entry), entry.Value); ok {
		r.sequence = entry.Dot.Sequence
		c.graph.add(r)
		c.stale = c.stale || !c.extend(r)
	}
}

// extend updates the allow list for a new record if that is simple. It returns false if the whole list must be computed
// again. It spares a growing cluster that work for each joiner, and keeps a member from causing it with useless records.
func (c *Controller) extend(r *record) (upToDate bool) {
	if _, admitted := c.chains[r.author]; !admitted {
		return true // no effect before the author is admitted
	}

	if r.kind == kindRevocation {
		if !c.authorized(r) {
			c.unauthorized = append(c.unauthorized, r)
			return true
		}
		// When operators sign, only one revocation of a cell counts, so one that does not replace it changes nothing.
		first := c.revoked[r.target]
		return c.host.Authority().Active() && first != nil && !supersedes(r, first[0])
	}

	// The simple case is a member's current admission of a key that appears in no other record.
	_, known := c.chains[r.subject]

	// When operators sign, a revocation voids the admissions that cells made before it.
	outdated := int(r.generation) < len(c.revoked) && c.host.Authority().Active()
	hasHistory := known || c.graph.authored[r.subject] > 0 || c.revoked[r.subject.ID()] != nil
	if hasHistory || outdated || !c.members[r.author] {
		return false
	}

	c.chains[r.subject] = r
	c.members[r.subject] = true
	c.standings[r.subject.ID()] = Member
	c.briefing = nil
	c.host.StandingChanged(r.subject.ID())
	return true
}

// authorized reports whether a revocation may take effect: an admin has revoked its target, or operators do not sign.
// A revocation that took effect before operators began to sign stays in effect.
func (c *Controller) authorized(r *record) bool {
	hasStatement := len(r.statement) > 0
	if hasStatement && !r.checked {
		r.checked = true
		r.proven = c.host.ProvesRevocation(r.target, r.statement) // a valid statement also makes MayRevoke true
	}

	operatorsSign := c.host.Authority().Active()

	// During the first sync the cell cannot know whether operators sign. A statement shows that they do, even if their
	// roster has not arrived. In both cases it is too early to decide.
	awaitsRoster := hasStatement && !operatorsSign
	if c.host.FirstSync() || awaitsRoster {
		return r.honoured
	}

	mayRevoke := c.host.MayRevoke(r.target)
	if mayRevoke && !operatorsSign {
		// If operators begin to sign later, the target must not be a member again until an admin's statement arrives.
		r.honoured = true
	}

	return mayRevoke || r.honoured
}

// supersedes chooses among the revocations of one cell when operators sign. Any member can copy a statement, so only
// one record counts.
func supersedes(r, other *record) bool {
	if r.proven != other.proven {
		return r.proven
	}
	return r.name < other.name
}

// Review makes the next Update compute the list again. Call it when the operators' statements change,
// and when a boot ends.
func (c *Controller) Review() {
	c.stale = true
	for _, r := range c.graph.revocations {
		r.checked = r.proven // a statement that failed may pass under the new roster
	}
}

// Update applies the changes since the last call. The cell calls it before it sends or receives another message.
func (c *Controller) Update() {
	if !c.stale && c.graph.founder == c.host.Founder() {
		return
	}

	c.stale = false
	c.briefing = nil
	c.graph.founder = c.host.Founder()
	c.chains = c.graph.history()
	c.findRevoked()
	c.members = c.compute(c.revoked, everyHeir)

	before := c.standings
	c.standings = make(map[wire.CellID]Standing, len(c.chains))

	// If two keys have the same ID, the member decides its standing.
	for cell := range c.chains {
		if !c.members[cell] && c.standings[cell.ID()] == Unknown {
			c.standings[cell.ID()] = Expelled
		} else if c.members[cell] {
			c.standings[cell.ID()] = Member
		}
	}

	for id := range c.revoked {
		c.standings[id] = Expelled
	}

	c.report(before)
}

// findRevoked selects the revocations that take effect. One by a cell that was expelled later still counts; see Timely.
func (c *Controller) findRevoked() {
	c.revoked = map[wire.CellID][]*record{}
	c.unauthorized = nil
	for _, r := range c.graph.revocations {
		_, admitted := c.chains[r.author]
		switch others := c.revoked[r.target]; {
		case !admitted: // no effect before the author is admitted
		case !c.authorized(r):
			c.unauthorized = append(c.unauthorized, r)
		case others == nil || !c.host.Authority().Active():
			c.revoked[r.target] = append(others, r)
		case supersedes(r, others[0]): // when operators sign, only one revocation of a cell counts
			others[0] = r
		}
	}

	c.digest = digestOf(c.revoked)
}

// digestOf returns a digest of the revocations' names. It is 0 only if there are none.
func digestOf(revoked map[wire.CellID][]*record) uint64 {
	if len(revoked) == 0 {
		return 0
	}

	var names []string
	for _, revocations := range revoked {
		for _, r := range revocations {
			names = append(names, r.name)
		}
	}

	slices.Sort(names)
	sum := sha256.Sum256([]byte(strings.Join(names, "\n")))
	return binary.BigEndian.Uint64(sum[:]) | 1
}

func everyHeir(key) bool { return true }

// compute returns the allow list for the given revocations. Chains of admissions normally begin at the founder. Once
// an operator has admitted a cell and some cell is revoked, they begin at the cells that operators have admitted, and
// include only the admissions made since the latest revocation.
//
// inherits selects the heirs that count; see graph.members. It applies only to chains from the founder: in the other
// case a cell must owe its place to an operator's admission, and not to a revoked ancestor.
func (c *Controller) compute(revoked map[wire.CellID][]*record, inherits func(key) bool) map[key]bool {
	g := &c.graph
	authority := c.host.Authority()
	var roots []key
	if authority.Active() && len(revoked) > 0 {
		for cell := range c.chains { // the order does not affect the result
			if authority.Admitted(cell.ID()) && !c.host.Impersonates(cell) {
				roots = append(roots, cell)
			}
		}
	}

	// Until an operator has admitted some cell, the authority admits them all, and only the chains can tell them apart.
	// That is the only case in which it admits the invalid ID 0.
	if len(roots) == 0 || authority.Admitted(0) {
		return g.members([]key{g.founder}, revoked, 0, inherits)
	}

	// An admission records how many revoked cells its author knew of, so a lower count than the present one marks it as
	// made without knowledge of some revocation.
	return g.members(roots, revoked, uint32(len(revoked)), nil)
}

// report tells the cell about every change of standing.
func (c *Controller) report(before map[wire.CellID]Standing) {
	all := maps.Clone(before)
	maps.Copy(all, c.standings)
	for _, id := range slices.Sorted(maps.Keys(all)) {
		if before[id] == c.standings[id] {
			continue
		}
		if before[id] == Member && c.standings[id] == Expelled && !c.host.Self().Booting {
			c.logExpulsion(id)
		}
		c.host.StandingChanged(id)
	}
}

func (c *Controller) logExpulsion(id wire.CellID) {
	reason := "a revocation has voided its admission"
	if revocations := c.revoked[id]; revocations != nil {
		reason = fmt.Sprintf("cell %v has revoked it", revocations[0].author.ID())
	}
	c.host.Log(controller.LevelWarning, "expelling a cell", "cell", id, "reason", reason)
}

// Allowed reports whether a key is on the allow list. It does not allocate.
func (c *Controller) Allowed(cell identity.PublicKey) bool { return c.members[cell] }

// Standing returns the standing of the cell with an ID. It does not allocate.
func (c *Controller) Standing(id wire.CellID) Standing { return c.standings[id] }

// Revoked reports whether a cell is out for good. That excludes an expelled cell that only waits for an operator's
// admission.
func (c *Controller) Revoked(id wire.CellID) bool {
	if c.Named(id) {
		return true
	}
	return c.standings[id] == Expelled && !c.host.Authority().Active()
}

// Named reports whether a revocation names the cell itself.
func (c *Controller) Named(id wire.CellID) bool { return c.revoked[id] != nil }

// RevokedCount returns the number of cells that revocations name.
func (c *Controller) RevokedCount() int { return len(c.revoked) }

// Revocations returns a digest of the revocations in effect, or 0 if there are none. It cannot be known in advance.
func (c *Controller) Revocations() uint64 { return c.digest }

// Undecided reports whether a stored revocation lacks an operator's signature that this cell can verify.
func (c *Controller) Undecided() bool { return len(c.unauthorized) > 0 }

// admission returns the value of a record that admits or keeps subject; see record.generation.
func admission(kind byte, subject key, generation int) []byte {
	return binary.BigEndian.AppendUint32(append([]byte{kind}, subject[:]...), uint32(generation))
}

// Admission returns the value of a record that admits a cell now.
func (c *Controller) Admission(cell identity.PublicKey) []byte {
	return admission(kindAdmission, cell, len(c.revoked))
}

// Admit puts a joiner on the allow list. It returns the admission in AE_STATE form, or nil if it could not be stored.
func (c *Controller) Admit(joiner identity.PublicKey) []byte {
	value := c.Admission(joiner)
	name := schema.MemberKey(c.host.Self().ID, value)
	c.host.Publish(name, value)
	c.KeyChanged(schema.FamilyMember, []byte(name))
	return c.encode(name)
}

func (c *Controller) encode(name string) []byte {
	register, found := c.host.Store().Get([]byte(name))
	if !found {
		return nil
	}
	var r wire.Record
	register.Record(&r)
	return wire.AppendStateRecord(nil, &r)
}

// Briefing returns the records that prove this cell's membership and every revocation, split into pages. Each record
// follows those that give it effect.
func (c *Controller) Briefing() [][]byte {
	if c.briefing != nil {
		return c.briefing
	}

	c.briefing = [][]byte{nil}

	// A peer that was offline may lack the roster and this cell's admission. It also needs the current statement of each
	// revocation, because the admin who signed the one in the record may have been removed.
	subjects := []string{trust.PrefixAdmit + c.host.Self().ID.String()}
	for id := range c.revoked {
		subjects = append(subjects, trust.PrefixRevoke+id.String())
	}

	names := c.host.Credentials(subjects)
	c.walkProofs(func(r *record) { names = append(names, r.name) })
	for _, name := range names {
		encoded, last := c.encode(name), len(c.briefing)-1
		if len(c.briefing[last])+len(encoded) > transport.BriefingPageMax {
			c.briefing = append(c.briefing, encoded)
		} else {
			c.briefing[last] = append(c.briefing[last], encoded...)
		}
	}

	return c.briefing
}

// walkProofs yields the records of the briefing once each: this cell's admissions, and then the revocations in effect.
// Each record follows the chain of admissions from the founder to its author.
func (c *Controller) walkProofs(yield func(*record)) {
	done := map[*record]bool{}
	var visit func(r *record)
	visit = func(r *record) {
		if r != nil && !done[r] {
			done[r] = true
			visit(c.chains[r.author])
			yield(r)
		}
	}

	self := c.host.Public()
	visit(c.chains[self])
	for _, r := range c.graph.admitters[self] {
		// The shortest chain is no proof if its last author is no longer a member, so add the admissions by members. A
		// joiner that does not know its seed's chain yet adds all that it has.
		replacesChain := c.members[r.author] && !c.members[c.admitterOf(self)]
		if replacesChain || c.standings[self.ID()] == Unknown {
			visit(r)
		}
	}

	keepers := map[key]bool{} // the authors whose keeps have been visited

	// A peer most likely lacks the latest revocation, and ends the briefing as soon as it has all.
	for _, r := range slices.Backward(c.graph.revocations) {
		if !slices.Contains(c.revoked[r.target], r) {
			continue
		}

		// An author's keeps admit the cells that are to outlast its revocation. They must precede it, or the peer would
		// expel those cells.
		if !keepers[r.author] {
			keepers[r.author] = true
			for _, keep := range c.graph.admitted[r.author] {
				if keep.kind == kindKeep {
					visit(keep)
				}
			}
		}

		visit(r)
	}
}

// admitterOf returns the cell before the given one in its shortest chain, or zero.
func (c *Controller) admitterOf(cell key) key {
	if r := c.chains[cell]; r != nil {
		return r.author
	}
	return key{}
}

// Needed returns the names of the records on which the list depends, although their authors may have been expelled.
// They are the revocations in effect, and the admissions that lead from the founder to each member and each revoker.
func (c *Controller) Needed() map[string]bool {
	needed := map[string]bool{}
	revokers := map[key]bool{}
	for _, revocations := range c.revoked { // the order does not affect the result
		for _, r := range revocations {
			needed[r.name] = true
			revokers[r.author] = true
		}
	}

	queue := slices.AppendSeq(slices.Collect(maps.Keys(revokers)), maps.Keys(c.members))
	for seen := map[key]bool{}; len(queue) > 0; queue = queue[1:] {
		cell := queue[0]
		if seen[cell] {
			continue
		}

		seen[cell] = true
		for _, r := range c.graph.admitters[cell] {
			// A keep goes with its author's revocation, which still counts if the author has been expelled since.
			keptByRevoker := r.kind == kindKeep && revokers[r.author]

			// A revoker may owe its place to any of its admissions; see graph.heirs.
			concernsRevoker := revokers[cell] || keptByRevoker

			// The shortest chain shows that the cell was once admitted. It may pass through an expelled cell, so any
			// admission by a member may be the one through which the cell is a member now.
			onShortestChain := r == c.chains[cell]
			if onShortestChain || c.members[r.author] || concernsRevoker {
				needed[r.name] = true
				queue = append(queue, r.author)
			}
		}
	}

	return needed
}

// Timely reports whether a peer's membership record may be stored. A revocation by a cell that is not a member may not,
// unless it carries an operator's statement or was known when that cell was expelled. An expelled cell could otherwise
// revoke all others through one that has not learned of its expulsion. Peers offer the record again in every session.
func (c *Controller) Timely(author wire.CellID, name, value []byte) bool {
	isRevocation := len(value) > 0 && value[0] == kindRevocation
	if !isRevocation || c.standings[author] == Member || c.host.FirstSync() {
		return true
	}

	r, ok := parseRecord(string(name), key{}, value)
	if !ok || c.host.Authority().Active() {
		return ok && c.authorized(r)
	}

	return c.listed(r)
}

// listed reports whether a revocation in effect names r among the earlier ones.
func (c *Controller) listed(r *record) bool {
	listed := fingerprint(r.name)
	for _, revocations := range c.revoked {
		for _, other := range revocations {
			for earlier := range slices.Chunk(other.earlier, len(listed)) {
				if bytes.Equal(earlier, listed) {
					return true
				}
			}
		}
	}

	return false
}

// Unapplied returns the cell that a stored or offered record revokes, if this cell would still accept that cell. Otherwise
// it returns 0. During the first sync no revocation is in effect, and it is enough that the record is stored.
func (c *Controller) Unapplied(name, value []byte) wire.CellID {
	r, ok := parseRecord(string(name), key{}, value)
	if !ok || r.kind != kindRevocation || c.Named(r.target) {
		return 0
	}
	if c.host.FirstSync() && c.graph.records[r.name] != nil {
		return 0
	}
	return r.target
}

// Binding reports whether a peer must have revoked a cell before it is sent anything. That excludes a revocation that
// reached this cell before the expulsion of its author did, since the peers that saw the opposite order refuse it.
func (c *Controller) Binding(target wire.CellID) bool {
	return slices.ContainsFunc(c.revoked[target], func(r *record) bool {
		return c.members[r.author] || c.host.Authority().Active() || c.listed(r)
	})
}

// SurplusKeeps returns the names of the keeps to drop after a flood of them. Keeps are exempt from the store's limits,
// and nothing tells a hostile one from an honest one until its revocation follows. The latest keeps therefore stay, and
// so do those through which a cell is a member.
func (c *Controller) SurplusKeeps() (names []string) {
	keeps := c.graph.keeps
	// The keeps that the previous call had to leave do not count as a flood, or every call would repeat the work.
	if len(keeps) < c.keepsNeeded+RecordsReserved {
		return nil
	}

	c.keepsNeeded = 0
	supports := c.graph.supports(c.members, c.revoked)
	older := keeps[:len(keeps)-RecordsReserved/2]
	for _, r := range older {
		if r == supports[r.subject] || r == c.chains[r.subject] {
			c.keepsNeeded++
		} else {
			names = append(names, r.name)
		}
	}

	c.graph.removeKeeps(names)
	c.stale = true
	return names
}

// Reserved reports whether a membership record must be stored even if the store is full. The revocation of a member
// always is, if it can take effect: each one shortens the list, so their number is bounded. So is the keep of
// a member, which the revocation would otherwise expel; see SurplusKeeps.
func (c *Controller) Reserved(value []byte) bool {
	if len(c.graph.records) < RecordsReserved {
		return true
	}

	r, ok := parseRecord("", key{}, value)
	if ok && r.kind == kindKeep {
		return c.members[r.subject] && !c.host.Authority().Active()
	}

	revokesMember := ok && r.kind == kindRevocation && c.standings[r.target] == Member
	return revokesMember && c.authorized(r)
}
