package membership

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"strings"

	"colloid.net/meshd/mesh/identity"
	"colloid.net/meshd/mesh/wire"
)

type key = identity.PublicKey

// The value of a schema.MemberKey is one of:
//
//	admission, keep   kind 1 | public key 32 | number of revocations known 4
//	revocation        kind 1 | cell ID 8 | random 8 | count 1 | earlier 8 each | the operator's statement, if any
//
// Earlier lists the revocations that the expelled cells had written by then; see Controller.Timely.
// A keep is an admission that was written for a revocation, and must reach a peer before it.
const (
	kindAdmission  = 1
	kindRevocation = 2
	kindKeep       = 3

	admissionSize      = 1 + identity.PublicSize + 4
	revocationHeadSize = 1 + 8 + 8 + 1
	fingerprintSize    = 8
	earlierMax         = (wire.ValueMax - revocationHeadSize) / fingerprintSize
	statementMax       = wire.ValueMax - revocationHeadSize
)

// record is a decoded admission or revocation.
type record struct {
	name     string
	kind     byte
	author   key
	sequence uint64 // orders the records of one author

	subject    key    // admission
	generation uint32 // admission: the number of revoked cells that its author knew of

	target    wire.CellID // revocation
	statement []byte      // revocation
	earlier   []byte      // revocation
	honoured  bool        // it took effect before operators signed
	checked   bool        // proven is current
	proven    bool        // an admin has signed the statement
}

// parseRecord decodes an admission, keep or revocation. It returns false for a malformed value.
func parseRecord(name string, author key, value []byte) (*record, bool) {
	r := &record{name: name, author: author}
	switch {
	case len(value) == admissionSize && (value[0] == kindAdmission || value[0] == kindKeep):
		r.subject = key(value[1:])
		r.generation = binary.BigEndian.Uint32(value[1+identity.PublicSize:])
	case len(value) >= revocationHeadSize && value[0] == kindRevocation:
		earlierSize := fingerprintSize * int(value[revocationHeadSize-1]) // the head ends with the count
		if len(value) < revocationHeadSize+earlierSize {
			return nil, false
		}
		r.target = wire.CellID(binary.BigEndian.Uint64(value[1:]))
		rest := bytes.Clone(value[revocationHeadSize:])
		r.earlier, r.statement = rest[:earlierSize], rest[earlierSize:]
	default:
		return nil, false
	}

	r.kind = value[0]
	return r, true
}

// fingerprint returns the 8 bytes by which one revocation lists another.
func fingerprint(name string) []byte {
	sum := sha256.Sum256([]byte(name))
	return sum[:fingerprintSize]
}

// graph holds all stored records, whether or not they have an effect.
type graph struct {
	founder     key
	records     map[string]*record
	admitted    map[key][]*record // by author, sorted by name
	admitters   map[key][]*record // by subject
	revocations []*record         // in order of arrival
	keeps       []*record         // in order of arrival
	authored    map[key]int       // number of records
}

func newGraph(founder key) graph {
	return graph{
		founder: founder, records: map[string]*record{}, authored: map[key]int{},
		admitted: map[key][]*record{}, admitters: map[key][]*record{},
	}
}

func compareNames(a, b *record) int { return strings.Compare(a.name, b.name) }

func insert(list []*record, r *record) []*record {
	at, _ := slices.BinarySearchFunc(list, r, compareNames)
	return slices.Insert(list, at, r)
}

func (g *graph) add(r *record) {
	g.records[r.name] = r
	g.authored[r.author]++
	if r.kind == kindRevocation {
		g.revocations = append(g.revocations, r)
		return
	}
	if r.kind == kindKeep {
		g.keeps = append(g.keeps, r)
	}

	g.admitted[r.author] = insert(g.admitted[r.author], r)
	g.admitters[r.subject] = append(g.admitters[r.subject], r)
}

func (g *graph) remove(r *record) {
	same := func(other *record) bool { return other == r }
	switch r.kind {
	case kindRevocation:
		g.revocations = slices.DeleteFunc(g.revocations, same)
	case kindKeep:
		g.keeps = slices.DeleteFunc(g.keeps, same)
	}
	g.unlink(r)
}

// removeKeeps is like remove for many keeps at once.
func (g *graph) removeKeeps(names []string) {
	for _, name := range names {
		g.unlink(g.records[name])
	}
	g.keeps = slices.DeleteFunc(g.keeps, func(r *record) bool { return g.records[r.name] == nil })
}

// unlink removes a record from the maps.
func (g *graph) unlink(r *record) {
	same := func(other *record) bool { return other == r }
	delete(g.records, r.name)
	g.authored[r.author]--
	if g.authored[r.author] == 0 {
		delete(g.authored, r.author)
	}
	if r.kind == kindRevocation {
		return
	}
	g.admitted[r.author] = slices.DeleteFunc(g.admitted[r.author], same)
	if len(g.admitted[r.author]) == 0 {
		delete(g.admitted, r.author)
	}

	g.admitters[r.subject] = slices.DeleteFunc(g.admitters[r.subject], same)
	if len(g.admitters[r.subject]) == 0 {
		delete(g.admitters, r.subject)
	}
}

// history maps every cell that was ever admitted to the last admission of its shortest chain from the founder, and the
// founder to nil.
func (g *graph) history() map[key]*record {
	chains := map[key]*record{g.founder: nil}
	for queue := []key{g.founder}; len(queue) > 0; queue = queue[1:] {
		for _, r := range g.admitted[queue[0]] {
			if _, seen := chains[r.subject]; !seen {
				chains[r.subject] = r
				queue = append(queue, r.subject)
			}
		}
	}

	return chains
}

// descends reports whether ancestor admitted cell, directly or indirectly.
func (g *graph) descends(cell key, ancestor wire.CellID) bool {
	seen := map[key]bool{cell: true}
	for queue := []key{cell}; len(queue) > 0; queue = queue[1:] {
		for _, r := range g.admitters[queue[0]] {
			if r.author.ID() == ancestor {
				return true
			}
			if !seen[r.author] {
				seen[r.author] = true
				queue = append(queue, r.author)
			}
		}
	}

	return false
}

// heirs returns the cells that take the place of a revoked cell, given its revocations. A cell that revokes its own
// ancestor stays, but only if every other revoker has kept it. An identity that the revoked cell made up therefore
// cannot save itself by revoking its maker too.
func (g *graph) heirs(revocations []*record) (heirs []key) {
	for _, r := range revocations {
		notKept := func(other *record) bool {
			kept := slices.ContainsFunc(g.admitters[r.author], func(a *record) bool { return a.author == other.author })
			return other.author != r.author && !kept
		}
		if !slices.ContainsFunc(revocations, notKept) && g.descends(r.author, r.target) {
			heirs = append(heirs, r.author)
		}
	}

	return heirs
}

// members returns the cells that can be reached from roots through admissions, without passing a revoked cell. It
// ignores the admissions whose authors knew of fewer revocations than generation.
//
// The search continues at a revoked cell's heirs, which are the descendants that have revoked it, so that they do not
// expel themselves. inherits selects the heirs that count, and may be nil for none.
func (g *graph) members(roots []key, revoked map[wire.CellID][]*record, generation uint32, inherits func(key) bool) map[key]bool {
	members, seen := map[key]bool{}, map[key]bool{}
	for queue := roots; len(queue) > 0; queue = queue[1:] {
		cell := queue[0]
		if seen[cell] {
			continue
		}

		seen[cell] = true

		// A compromised cell can make up identities and admit them, so none of its admissions counts.
		if revocations := revoked[cell.ID()]; revocations != nil {
			if inherits != nil {
				queue = append(queue, slices.DeleteFunc(g.heirs(revocations), func(heir key) bool { return !inherits(heir) })...)
			}
			continue
		}

		members[cell] = true
		for _, r := range g.admitted[cell] {
			if r.generation >= generation {
				queue = append(queue, r.subject)
			}
		}
	}

	return members
}

// supports maps each member to one admission that suffices to keep it a member. The founder needs none, and neither
// does an heir, which has taken the place of an ancestor that it revoked.
func (g *graph) supports(members map[key]bool, revoked map[wire.CellID][]*record) map[key]*record {
	roots := []key{g.founder}
	for _, r := range g.revocations {
		// Take each revoked cell once, at its first revocation.
		if revocations := revoked[r.target]; len(revocations) > 0 && revocations[0] == r {
			roots = append(roots, g.heirs(revocations)...)
		}
	}

	supports := map[key]*record{}
	for queue := roots; len(queue) > 0; queue = queue[1:] {
		if !members[queue[0]] {
			continue
		}

		for _, r := range g.admitted[queue[0]] {
			if supports[r.subject] == nil {
				supports[r.subject] = r
				queue = append(queue, r.subject)
			}
		}
	}

	return supports
}

// precedes reports whether the records prove that cell joined before the cell with the given admissions. It holds for
// the founder, for the cell that made all of those admissions, and for the cells which that one had admitted by then.
// Further admissions, which a hostile cell can obtain, only make the proof fail.
func (g *graph) precedes(cell key, admissions []*record) bool {
	if cell == g.founder {
		return true
	}

	for _, admission := range admissions {
		earlier := func(r *record) bool { return r.author == admission.author && r.sequence < admission.sequence }
		if cell != admission.author && !slices.ContainsFunc(g.admitters[cell], earlier) {
			return false
		}
	}

	return len(admissions) > 0
}
