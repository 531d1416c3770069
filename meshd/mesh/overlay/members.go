package overlay

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// MembersMax bounds the member list; it equals the largest peer table of the data plane (MAX_PEERS).
const MembersMax = 4096

// Member is another cell as this cell knows it. The pointer stays the same until Remove.
type Member struct {
	ID         wire.CellID
	Address    netip.AddrPort // where datagrams go; invalid until an address is known
	Candidates []schema.Candidate
	Flags      uint32        // schema.Flag*
	Reach      wire.Reach    // the cell's reachability
	HomeRelays []wire.CellID // see schema.CellContact

	Introduced   netip.AddrPort // the first known address, such as one that an operator gave; may be invalid
	PrivateTried clock.Instant  // when its private address was last probed in place of a public one, or 0

	Versions wire.Versions // supported protocol versions

	Contacted clock.Instant // when a send to Contactee was last reported to package nat
	Contactee netip.Addr

	MemberState       schema.MemberState // from the store; 0 until a status arrives
	StatusIncarnation uint32

	RTT       time.Duration // round trip, EWMA with weight 0.25; 0 until the first PONG
	RTTMin    time.Duration // the shortest recent round trip, which a busy host does not inflate
	Heard     clock.Instant // last verified datagram of any kind
	Validated clock.Instant // last PONG to an outstanding nonce: proof of contact both ways
	Answered  clock.Instant // last response to any request, by any route
	Asked     clock.Instant // last request sent
	Awaited   clock.Instant // first of the consecutive unanswered requests, or 0

	Source      netip.AddrPort // last recorded source address
	SourceHeard clock.Instant  // when Source was recorded; PINGs report only fresh addresses

	Failures int // consecutive failed probes

	RestartUntil clock.Instant // it announced a restart, and is not reported as suspect before then

	windowMin     time.Duration // the shortest of the last windowSamples round trips
	windowSamples int
}

// rttWindow is the number of samples after which RTTMin forgets the older ones, because paths change and hosts move.
const rttWindow = 64

// NeedsHelp reports whether unsolicited datagrams may not reach the member.
func (m *Member) NeedsHelp() bool { return m.Reach >= wire.ReachPunched || len(m.HomeRelays) > 0 }

// HasHomeRelay reports whether id is one of the member's home relays.
func (m *Member) HasHomeRelay(id wire.CellID) bool { return slices.Contains(m.HomeRelays, id) }

// InService reports whether the member is neither DEAD nor GONE.
func (m *Member) InService() bool {
	return m.MemberState != schema.Dead && m.MemberState != schema.Gone
}

// Addressable reports whether the member is in service and has a known address.
func (m *Member) Addressable() bool { return m.InService() && m.Address.IsValid() }

// Dialable reports whether the member is addressable and accepts unsolicited datagrams.
func (m *Member) Dialable() bool { return m.Addressable() && !m.NeedsHelp() }

// ObserveRTT adds a sample to the moving average with weight 0.25. It ignores samples that are not positive.
func (m *Member) ObserveRTT(sample time.Duration) {
	if sample <= 0 {
		return
	}
	if m.RTT == 0 {
		m.RTT = sample
		m.RTTMin = sample
	}

	m.RTT += (sample - m.RTT) / 4
	m.RTTMin = min(m.RTTMin, sample)

	if m.windowSamples == 0 || sample < m.windowMin {
		m.windowMin = sample
	}
	m.windowSamples++
	if m.windowSamples == rttWindow {
		m.RTTMin = m.windowMin
		m.windowSamples = 0
	}
}

// Members lists all other cells sorted by ID, which also defines the ring. Its owner keeps it equal to the cells that
// have a contact and are not GONE.
type Members struct {
	self   wire.CellID
	most   int
	sorted []*Member
	ids    []wire.CellID           // parallel to sorted, for fast searching
	byID   map[wire.CellID]*Member // for Get only; never iterated
	last   *Member                 // caches Get, which runs many times per datagram
	// See Version and Revision.
	version, revision uint64
}

// NewMembers returns an empty list for the cell self.
func NewMembers(self wire.CellID) *Members {
	if !self.Valid() {
		panic(fmt.Sprintf("overlay: cell id %v is reserved", self))
	}
	return &Members{self: self, most: MembersMax, byID: make(map[wire.CellID]*Member)}
}

// NewMembersForMeasurement is like NewMembers with a custom limit. It is for benchmarks; a real cell is sized for
// MembersMax.
func NewMembersForMeasurement(self wire.CellID, most int) *Members {
	l := NewMembers(self)
	l.most = most
	return l
}

// Self returns the cell whose view this is.
func (l *Members) Self() wire.CellID { return l.self }

// Len returns the number of other cells.
func (l *Members) Len() int { return len(l.sorted) }

// Version changes whenever a member was added or removed.
func (l *Members) Version() uint64 { return l.version }

// Revision changes whenever a member is added or removed, or Revised is called. Callers use it to cache scans.
func (l *Members) Revision() uint64 { return l.revision }

// Revised must be called after changing a member's address, reachability, home relays or state.
func (l *Members) Revised() { l.revision++ }

// At returns the i-th member in id order; i must be in [0, Len).
func (l *Members) At(i int) *Member { return l.sorted[i] }

// Get returns the member or nil.
func (l *Members) Get(id wire.CellID) *Member {
	if l.last != nil && l.last.ID == id {
		return l.last
	}
	m := l.byID[id]
	if m != nil {
		l.last = m
	}
	return m
}

// Upsert returns the member with the ID, adding it if necessary. It returns nil for self, for a reserved ID, and if the
// list already has MembersMax members. It never evicts a member, which would then go unprobed.
func (l *Members) Upsert(id wire.CellID) *Member {
	if m := l.byID[id]; m != nil {
		return m
	}
	if id == l.self || !id.Valid() || len(l.sorted) >= l.most {
		return nil
	}

	m := &Member{ID: id}
	at, _ := l.search(id)
	l.sorted = slices.Insert(l.sorted, at, m)
	l.ids = slices.Insert(l.ids, at, id)
	l.byID[id] = m
	l.version++
	l.revision++
	return m
}

// Remove forgets a member.
func (l *Members) Remove(id wire.CellID) {
	at, found := l.search(id)
	if !found {
		return
	}

	l.sorted = slices.Delete(l.sorted, at, at+1)
	l.ids = slices.Delete(l.ids, at, at+1)
	delete(l.byID, id)
	l.last = nil
	l.version++
	l.revision++
}

// Each calls yield for every member in id order until it returns false. yield must not add or remove.
func (l *Members) Each(yield func(*Member) bool) {
	for _, m := range l.sorted {
		if !yield(m) {
			return
		}
	}
}

// Successor returns the first member clockwise after the id that skip does not reject, nil if there is
// none. after itself comes last, if it is a member. skip may be nil.
func (l *Members) Successor(after wire.CellID, skip func(*Member) bool) *Member {
	start, found := l.search(after)
	if found {
		start++
	}

	for i := range l.sorted {
		m := l.sorted[(start+i)%len(l.sorted)]
		if skip == nil || !skip(m) {
			return m
		}
	}

	return nil
}

// Predecessors appends up to n members counter-clockwise before the id, nearest first, without those
// that skip rejects and without the member of that id itself.
func (l *Members) Predecessors(before wire.CellID, n int, dst []*Member, skip func(*Member) bool) []*Member {
	start, _ := l.search(before)
	for i := 0; i < len(l.sorted) && n > 0; i++ {
		m := l.sorted[(start-1-i+2*len(l.sorted))%len(l.sorted)]
		if m.ID != before && (skip == nil || !skip(m)) {
			dst = append(dst, m)
			n--
		}
	}

	return dst
}

// Precedes reports whether self is one of the n ring predecessors of id, ignoring the members that skip rejects.
func (l *Members) Precedes(id wire.CellID, n int, skip func(*Member) bool) bool {
	between := 0
	start, _ := l.search(id)
	for i := range l.sorted {
		m := l.sorted[(start-1-i+2*len(l.sorted))%len(l.sorted)]
		// Going counter-clockwise from id, self comes before m if its ring distance is smaller.
		if id-m.ID > id-l.self {
			break
		}

		if m.ID != id && (skip == nil || !skip(m)) {
			between++
			if between >= n {
				return false
			}
		}
	}

	return true
}

// Random appends up to n different members, chosen uniformly among those that skip does not reject and
// that are not already in dst. It costs O(n) while most members qualify, O(Len) at worst.
func (l *Members) Random(random *rand.Rand, n int, dst []*Member, skip func(*Member) bool) []*Member {
	if len(l.sorted) == 0 {
		return dst
	}

	for tries := 4*n + 8; tries > 0 && n > 0; tries-- {
		m := l.sorted[random.IntN(len(l.sorted))]
		if !slices.Contains(dst, m) && (skip == nil || !skip(m)) {
			dst = append(dst, m)
			n--
		}
	}

	for ; n > 0; n-- {
		m := l.reservoir(random, dst, skip)
		if m == nil {
			break
		}
		dst = append(dst, m)
	}

	return dst
}

// reservoir picks one qualifying member uniformly by looking at all of them.
func (l *Members) reservoir(random *rand.Rand, taken []*Member, skip func(*Member) bool) (pick *Member) {
	seen := 0
	for _, m := range l.sorted {
		if slices.Contains(taken, m) {
			continue
		}
		if skip != nil && skip(m) {
			continue
		}
		seen++
		if random.IntN(seen) == 0 {
			pick = m
		}
	}

	return pick
}

// search returns the index of id, or its insertion point.
func (l *Members) search(id wire.CellID) (at int, found bool) {
	return slices.BinarySearch(l.ids, id)
}
