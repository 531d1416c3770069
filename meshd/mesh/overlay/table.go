package overlay

import (
	"math/bits"
	"net/netip"
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

// Routing table limits.
const (
	BucketsMax    = 64
	BucketSizeMax = 20 // Kademlia's k; small devices may use less
	// FailureThreshold is the number of failures in a row after which a contact may be replaced.
	FailureThreshold = 3
)

// TableOptions configures a Table.
type TableOptions struct {
	Self wire.CellID
	K    int // contacts per bucket, 1..BucketSizeMax; 0 = BucketSizeMax
}

// Entry is a contact that answered a PING of ours at this address.
type Entry struct {
	Contact   wire.Contact
	Validated clock.Instant // last answer
	RTT       time.Duration
	Failures  int
}

// InsertResult is the result of Table.Insert.
type InsertResult uint8

// Results of Table.Insert.
const (
	Inserted  InsertResult = iota // new in its bucket
	Refreshed                     // already present
	Replaced                      // took the place of a failing contact
	Spare                         // the bucket is full of live contacts: waits in the replacement cache
	Refused                       // self, reserved ID or unusable address
)

// Table is a Kademlia routing table of validated contacts. Live contacts are never evicted, regardless of RTT. New ones
// wait in a per-bucket cache of size k and replace the least recently seen failing contact.
type Table struct {
	options TableOptions
	buckets [BucketsMax]bucket
	count   int
}

type bucket struct {
	entries []Entry // in the order of insertion
	spares  []Entry // newest last
}

// NewTable returns an empty table.
func NewTable(options TableOptions) *Table {
	if options.K <= 0 || options.K > BucketSizeMax {
		options.K = BucketSizeMax
	}
	return &Table{options: options}
}

// Len returns the number of contacts, spares not counted.
func (t *Table) Len() int { return t.count }

// Insert adds or refreshes a contact that has just echoed a nonce. If the result is Spare, the caller should ping
// oldest, the bucket's least recently seen contact.
func (t *Table) Insert(now clock.Instant, c wire.Contact, rtt time.Duration) (
	v InsertResult, oldest wire.Contact) {
	if !t.usable(c) {
		return Refused, wire.Contact{}
	}

	b := &t.buckets[t.index(c.ID)]
	fresh := Entry{Contact: c, Validated: now, RTT: rtt}
	if i := find(b.entries, c.ID); i >= 0 {
		b.entries[i] = fresh
		return Refreshed, wire.Contact{}
	}

	if len(b.entries) < t.options.K {
		b.entries = append(b.entries, fresh)
		t.count++
		return Inserted, wire.Contact{}
	}

	if i := leastRecentFailing(b.entries); i >= 0 {
		b.entries[i] = fresh
		return Replaced, wire.Contact{}
	}

	b.addSpare(fresh, t.options.K)
	return Spare, b.entries[leastRecent(b.entries)].Contact
}

// Failed counts an unanswered request. At FailureThreshold the contact is replaced by the newest eligible spare, or
// stays as stale if there is none.
func (t *Table) Failed(id wire.CellID) {
	e := t.entry(id)
	if e == nil {
		return
	}
	e.Failures++
	if e.Failures < FailureThreshold {
		return
	}

	b := &t.buckets[t.index(id)]
	if last := len(b.spares) - 1; last >= 0 {
		*e, b.spares = b.spares[last], b.spares[:last]
	}
}

// Remove forgets a contact, for instance one that is GONE.
func (t *Table) Remove(id wire.CellID) {
	if id == t.options.Self {
		return
	}

	b := &t.buckets[t.index(id)]
	if i := find(b.spares, id); i >= 0 {
		b.spares = slices.Delete(b.spares, i, i+1)
	}
	if i := find(b.entries, id); i >= 0 {
		b.entries = slices.Delete(b.entries, i, i+1)
		t.count--
	}
}

// Get returns the entry of a contact.
func (t *Table) Get(id wire.CellID) (Entry, bool) {
	if e := t.entry(id); e != nil {
		return *e, true
	}
	return Entry{}, false
}

// Closest appends up to n contacts nearest to target by XOR, nearest first, stale ones left out.
func (t *Table) Closest(target wire.CellID, n int, dst []wire.Contact) []wire.Contact {
	base := len(dst)
	for i := range t.buckets {
		for _, e := range t.buckets[i].entries {
			if e.Failures < FailureThreshold {
				dst = insertByDistance(dst, base, n, target, e.Contact)
			}
		}
	}

	return dst
}

func (t *Table) entry(id wire.CellID) *Entry {
	if id == t.options.Self {
		return nil
	}
	b := &t.buckets[t.index(id)]
	if i := find(b.entries, id); i >= 0 {
		return &b.entries[i]
	}
	return nil
}

func (t *Table) index(id wire.CellID) int { return bits.LeadingZeros64(uint64(id ^ t.options.Self)) }

func (t *Table) usable(c wire.Contact) bool {
	return c.ID.Valid() && c.ID != t.options.Self && UsableAddress(c.Address)
}

// UsableAddress reports whether a unicast datagram can be sent to the address at all.
func UsableAddress(a netip.AddrPort) bool {
	unicast := !a.Addr().IsUnspecified() && !a.Addr().IsMulticast()
	return a.IsValid() && a.Port() != 0 && unicast
}

func (b *bucket) addSpare(e Entry, k int) {
	if i := find(b.spares, e.Contact.ID); i >= 0 {
		b.spares = slices.Delete(b.spares, i, i+1)
	} else if len(b.spares) >= k {
		b.spares = slices.Delete(b.spares, 0, 1) // evict the oldest spare
	}
	b.spares = append(b.spares, e)
}

func find(entries []Entry, id wire.CellID) int {
	for i := range entries {
		if entries[i].Contact.ID == id {
			return i
		}
	}
	return -1
}

func leastRecent(entries []Entry) int {
	at := 0
	for i := range entries {
		if entries[i].Validated < entries[at].Validated {
			at = i
		}
	}
	return at
}

func leastRecentFailing(entries []Entry) int {
	at := -1
	for i := range entries {
		if entries[i].Failures >= FailureThreshold && (at < 0 || entries[i].Validated < entries[at].Validated) {
			at = i
		}
	}
	return at
}

// insertByDistance keeps dst[base:] sorted by distance to target and at most n long.
func insertByDistance(dst []wire.Contact, base, n int, target wire.CellID, c wire.Contact) []wire.Contact {
	at := len(dst)
	for at > base && dst[at-1].ID^target > c.ID^target {
		at--
	}

	if at-base >= n {
		return dst
	}
	if len(dst)-base >= n {
		dst = dst[:base+n-1]
	}

	return slices.Insert(dst, at, c)
}
