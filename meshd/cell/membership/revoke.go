package membership

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
)

// Limits of the lists in a reply.
const (
	recentMax = 20
	listedMax = 8192
)

// write is a record that a revocation has yet to store.
type write struct {
	name  string
	value []byte
}

// command serves `colloid cells revoke`. A preview lists the cells that the operator must keep or expel, and writes
// nothing.
func (c *Controller) command(payload []byte, reply func(controller.Response)) {
	var request api.RevokeRequest
	err := json.Unmarshal(payload, &request)
	target, valid := wire.DecodeCellID(request.Cell)
	refuse := func(errno uint16, text string) { reply(controller.Failure(errno, text)) }

	switch self := c.host.Self(); {
	case err != nil || !valid || len(request.Authorization) > statementMax:
		refuse(api.ErrorInvalid, "malformed revocation request")
	case !c.host.HasState():
		// Booting alone is no reason to refuse: any member can make a cell boot again by reporting it as gone.
		reply(controller.Syncing())
	case c.revoking:
		refuse(api.ErrorAgain, "this cell is storing another revocation")
	case self.Leaving || !c.members[c.host.Public()]:
		// A revocation by a cell that was never admitted has no effect, and a keep counts only while its author is a
		// member.
		refuse(api.ErrorInvalid, "this cell is leaving or is not a member\n  Run the command on another member.")
	case target == self.ID:
		refuse(api.ErrorInvalid, "a cell cannot revoke itself\n  Run the command on another member.")
	case c.host.Authority().Active() && !c.host.Authority().Admitted(self.ID):
		refuse(api.ErrorInvalid, "no admin has admitted this cell, so the revocation would expel it\n  Use another member.")
	case c.revoked[target] != nil && len(c.dependents(target)) == 0:
		// The revocation is complete already, so a repeated command only reports on it.
		reply(controller.JSON(c.describe(target, nil)))
	case c.standings[target] == Unknown && request.Authorization == nil && !c.host.Authority().Active():
		// An unknown ID is refused only if nothing shows that operators sign. If they do, an admin may have admitted the
		// ID before its cell has joined, and must be able to revoke it.
		refuse(api.ErrorInvalid, "no cell has this ID\n  See `colloid cells`.")
	case request.Preview:
		answer := c.describe(target, c.dependents(target))
		answer.Dependents = answer.Expelled
		reply(controller.JSON(answer))
	case c.host.IsDisabled(request.Authorization), !c.authorized(&record{target: target, statement: request.Authorization}):
		refuse(api.ErrorPermission, "the revocation needs an administrator's signature\n  See `colloid help trust`.")
	default:
		c.revoke(target, request, reply)
	}
}

// plan returns the records of a revocation and the other cells that it expels. The target's own revocation comes last,
// so that repeating the command completes an interrupted one.
func (c *Controller) plan(target wire.CellID, request api.RevokeRequest) (writes []write, expelled []key) {
	var kept []key
	for _, cell := range c.dependents(target) {
		if slices.Contains(request.Keep, cell.ID().String()) {
			kept = append(kept, cell)
		} else {
			expelled = append(expelled, cell)
		}
	}

	// A cell that the operator keeps needs a record only if the revocation cuts all of its chains.
	remaining := c.without(target, expelled)
	for _, cell := range kept {
		if !remaining[cell] {
			// A generation is a number of revoked cells, and once operators sign, records of an earlier generation are
			// ignored. The keep must outlast this revocation, so its generation includes it.
			value := admission(kindKeep, cell, len(c.revoked)+1)
			writes = append(writes, write{schema.MemberKey(c.host.Self().ID, value), value})
		}
	}

	if c.host.Authority().Active() {
		// The new generation voids the admissions that cells have made, so the expelled cells need no revocations.
		return append(writes, c.revocation(target, nil, request.Authorization)), expelled
	}

	return append(writes, c.unsignedRevocations(target, expelled)...), expelled
}

// unsignedRevocations returns the revocations that remove target and the expelled cells from a cluster whose operators
// do not sign. An expelled cell needs none if that cuts its chains anyway. The last revocation is target's.
func (c *Controller) unsignedRevocations(target wire.CellID, expelled []key) (writes []write) {
	out := map[wire.CellID]bool{target: true}
	for _, cell := range expelled {
		out[cell.ID()] = true
	}

	var earlier []byte // the revocations by the expelled cells that remain valid; see Timely
	revokers := map[key]bool{}
	for _, r := range c.graph.revocations {
		if out[r.author.ID()] && len(earlier) < fingerprintSize*earlierMax {
			earlier = append(earlier, fingerprint(r.name)...)
		}
		revokers[r.author] = true
	}

	// Two kinds of cell stay unless they are revoked by name: one that a remaining cell has admitted, and one that has
	// revoked its own ancestor and so taken its place (see heirs). Any author of a revocation may be of the second kind.
	byRemaining := func(r *record) bool { return c.members[r.author] && !out[r.author.ID()] }
	for _, cell := range expelled {
		if revokers[cell] || slices.ContainsFunc(c.graph.admitters[cell], byRemaining) {
			writes = append(writes, c.revocation(cell.ID(), earlier, nil))
		}
	}

	return append(writes, c.revocation(target, earlier, nil))
}

// revoke stores the records of a revocation. It replies once they are durable and the Revoking hook has finished.
func (c *Controller) revoke(target wire.CellID, request api.RevokeRequest, reply func(controller.Response)) {
	writes, expelled := c.plan(target, request)
	c.revoking = true
	c.store(writes, func(err error) {
		c.revoking = false
		if err != nil {
			reply(c.host.WriteFailure("revocation", err))
			return
		}

		finish := func() { reply(controller.JSON(c.describe(target, expelled))) }
		if c.Revoking == nil {
			finish()
			return
		}

		c.Revoking(finish)
	})
}

func (c *Controller) revocation(target wire.CellID, earlier, statement []byte) write {
	value := binary.BigEndian.AppendUint64([]byte{kindRevocation}, uint64(target))
	value = append(value, make([]byte, 8)...)
	c.host.Entropy(value[len(value)-8:]) // makes Revocations unpredictable
	value = slices.Concat(value, []byte{byte(len(earlier) / 8)}, earlier, statement)
	return write{schema.MemberKey(c.host.Self().ID, value), value}
}

// store makes the records durable in order, so that no crash leaves a revocation without its keeps: the new admissions
// of the cells that would otherwise be expelled with the revoked one.
func (c *Controller) store(writes []write, done func(error)) {
	if len(writes) == 0 {
		done(nil)
		return
	}

	c.host.Write(writes[0].name, writes[0].value, func(err error) {
		if err != nil {
			done(err)
			return
		}
		c.KeyChanged(schema.FamilyMember, []byte(writes[0].name))
		c.Update()
		c.store(writes[1:], done)
	})
}

// without returns the allow list after this cell has revoked target and the other cells, and has kept none. It does not
// count the target's descendants as heirs.
func (c *Controller) without(target wire.CellID, others []key) map[key]bool {
	self := c.host.Public()
	revoked := maps.Clone(c.revoked)
	revoke := func(id wire.CellID) {
		revoked[id] = append(slices.Clone(revoked[id]), &record{kind: kindRevocation, author: self, target: id})
	}
	revoke(target)
	if !c.host.Authority().Active() { // otherwise they go without being named
		for _, cell := range others {
			revoke(cell.ID())
		}
	}

	return c.compute(revoked, func(heir key) bool { return heir == self || !c.graph.descends(heir, target) })
}

// joinedLater returns a function that reports whether a cell may have joined while target was a member. Every member
// knows the join token, so target can have made up such a cell, whichever cell has admitted it. Once operators sign,
// their admissions decide instead.
func (c *Controller) joinedLater(target wire.CellID) func(key) bool {
	if c.host.Authority().Active() || c.standings[target] != Member {
		return func(key) bool { return false }
	}

	var admissions []*record
	for cell := range c.members {
		if cell.ID() == target {
			admissions = slices.Clone(c.graph.admitters[cell])
		}
	}

	// A keep is written after the join, so it does not show when target joined.
	admissions = slices.DeleteFunc(admissions, func(r *record) bool { return r.kind == kindKeep })
	return func(cell key) bool { return !c.graph.precedes(cell, admissions) }
}

// dependents returns the other members that this cell's revocation of target expels unless they are kept, sorted by ID.
// They include descendants of target that have taken the place of another revoked cell, since target can arrange that.
func (c *Controller) dependents(target wire.CellID) []key {
	self := c.host.Public()
	remaining := c.without(target, nil)
	later := c.joinedLater(target)
	var dependents []key

	for cell := range c.members {
		isOther := cell.ID() != target && cell != self
		if isOther && (!remaining[cell] || later(cell)) {
			dependents = append(dependents, cell)
		}
	}

	slices.SortFunc(dependents, func(a, b key) int { return slices.Compare(a[:], b[:]) })
	return dependents
}

// describe reports what the operator must check after target and the other cells are expelled.
func (c *Controller) describe(target wire.CellID, expelled []key) (reply api.RevokeReply) {
	if c.Secrets != nil {
		reply.Secrets = c.Secrets()
	}

	if c.revoked[target] != nil && len(expelled) == 0 { // a repeated command
		for cell := range c.chains {
			if !c.members[cell] && cell.ID() != target && c.graph.descends(cell, target) {
				expelled = append(expelled, cell)
			}
		}
	}

	writers := map[wire.CellID]bool{target: true}
	for _, cell := range expelled {
		writers[cell.ID()] = true
	}

	var remaining []key
	for cell := range c.members {
		if !writers[cell.ID()] {
			remaining = append(remaining, cell)
		}
	}

	reply.Expelled, reply.Remaining = c.list(expelled), c.list(remaining)
	reply.Unconfirmed = c.unconfirmed()
	reply.Workloads = c.recentWorkloads(writers)
	return reply
}

// list returns at most listedMax IDs. Cells that have shown up come first, since made-up identities can be countless.
func (c *Controller) list(cells []key) []string {
	var seen, silent []string
	for _, cell := range cells {
		if _, known := c.host.Member(cell.ID()); known {
			seen = append(seen, cell.ID().String())
		} else {
			silent = append(silent, cell.ID().String())
		}
	}

	slices.Sort(seen)
	slices.Sort(silent)
	all := append(seen, silent...)
	return all[:min(len(all), listedMax)]
}

// recentWorkloads returns the workloads whose current spec was applied on one of the cells or by any other
// key that is not a member. The highest sequence comes first, which is the latest only among the writes of one cell.
func (c *Controller) recentWorkloads(writers map[wire.CellID]bool) (names []string) {
	sequences := map[string]uint64{}
	c.host.Store().Walk("", func(r crdt.Register) bool {
		dot, value, ok := r.Latest()
		if !ok || !schema.IsWorkload(r.Name()) {
			return true
		}

		if writers[dot.Actor] || c.standings[dot.Actor] != Member {
			if _, err := workload.Decode(value); err == nil {
				sequences[string(r.Name())] = dot.Sequence
			}
		}

		return true
	})

	names = slices.Sorted(maps.Keys(sequences))
	slices.SortStableFunc(names, func(a, b string) int { return cmp.Compare(sequences[b], sequences[a]) })
	if len(names) > recentMax {
		names = append(names[:recentMax], fmt.Sprintf("and %d others", len(names)-recentMax))
	}

	return names
}
