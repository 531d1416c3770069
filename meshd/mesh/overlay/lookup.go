package overlay

import (
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

// Lookup limits.
const (
	// QueriesMax limits the queries per lookup.
	QueriesMax = 32
	// QueryTimeout is how long a contact has to respond before the lookup drops it.
	QueryTimeout = time.Second
	// Parallelism is the number of queries in flight (alpha).
	Parallelism = 3
	// candidatesMax bounds the shortlist: k results plus the contacts that may replace failed ones.
	candidatesMax = 3 * BucketSizeMax
)

// LookupOptions configures a Lookup.
type LookupOptions struct {
	Self wire.CellID
	K    int // results wanted, 1..BucketSizeMax; 0 = BucketSizeMax
	// Query sends FIND_NODE(target) with the nonce to a contact, which need not be a member. It must
	// not call back into the lookup.
	Query func(to wire.Contact, target wire.CellID, nonce uint32)
	// Nonce returns an unpredictable number.
	Nonce func() uint32
	// Failed, if set, is called for each contact that times out.
	Failed func(id wire.CellID)
}

// Lookup is an iterative Kademlia search for the contacts nearest to an ID. It finishes when the k nearest live
// contacts have responded, no candidates remain, or QueriesMax is reached. It can be reused afterwards.
type Lookup struct {
	options    LookupOptions
	target     wire.CellID
	candidates []candidate // sorted by distance to target, unique
	queries    int
	inFlight   int
	running    bool
}

type candidate struct {
	contact wire.Contact
	stage   stage
	nonce   uint32
	until   clock.Instant
}

type stage uint8

const (
	stageNew stage = iota
	stageAsked
	stageAnswered
	stageFailed
)

// NewLookup returns an idle lookup.
func NewLookup(options LookupOptions) *Lookup {
	if options.K <= 0 || options.K > BucketSizeMax {
		options.K = BucketSizeMax
	}
	return &Lookup{options: options, candidates: make([]candidate, 0, candidatesMax)}
}

// Start resets the lookup and starts it from the known contacts.
func (l *Lookup) Start(now clock.Instant, target wire.CellID, known []wire.Contact) {
	l.target, l.queries, l.inFlight, l.running = target, 0, 0, true
	l.candidates = l.candidates[:0]
	for _, c := range known {
		l.add(c)
	}
	l.advance(now)
}

// Running reports whether the lookup is in progress.
func (l *Lookup) Running() bool { return l.running }

// Queries returns how many FIND_NODE the search has sent.
func (l *Lookup) Queries() int { return l.queries }

// Receive handles a NODES message and reports whether it matches a query in flight. Other messages are ignored.
func (l *Lookup) Receive(now clock.Instant, from wire.CellID, nonce uint32, contacts []wire.Contact) bool {
	if !l.running {
		return false
	}

	for i := range l.candidates {
		c := &l.candidates[i]
		if c.stage != stageAsked || c.contact.ID != from || c.nonce != nonce {
			continue
		}

		c.stage = stageAnswered
		l.inFlight--
		for _, found := range contacts[:min(len(contacts), 42)] {
			l.add(found)
		}

		l.advance(now)
		return true
	}

	return false
}

// Tick ends queries that are overdue and sends the next ones.
func (l *Lookup) Tick(now clock.Instant) {
	if !l.running {
		return
	}

	for i := range l.candidates {
		c := &l.candidates[i]
		if c.stage == stageAsked && c.until.Reached(now) {
			c.stage = stageFailed
			l.inFlight--
			if l.options.Failed != nil {
				l.options.Failed(c.contact.ID)
			}
		}
	}

	l.advance(now)
}

// Deadline returns when the next query is overdue.
func (l *Lookup) Deadline() clock.Instant {
	next := clock.Never
	if !l.running {
		return next
	}

	for i := range l.candidates {
		if l.candidates[i].stage == stageAsked {
			next = clock.Earliest(next, l.candidates[i].until)
		}
	}

	return next
}

// Closest appends the nearest contacts that answered, nearest first, at most k.
func (l *Lookup) Closest(dst []wire.Contact) []wire.Contact {
	n := 0
	for i := range l.candidates {
		if l.candidates[i].stage == stageAnswered && n < l.options.K {
			dst = append(dst, l.candidates[i].contact)
			n++
		}
	}
	return dst
}

// advance asks the nearest unasked contacts among the k nearest that have not failed.
func (l *Lookup) advance(now clock.Instant) {
	rank := 0
	for i := range l.candidates {
		if rank >= l.options.K || l.inFlight >= Parallelism || l.queries >= QueriesMax {
			break
		}

		c := &l.candidates[i]
		if c.stage == stageFailed {
			continue
		}

		rank++
		if c.stage != stageNew {
			continue
		}

		c.stage, c.nonce, c.until = stageAsked, l.options.Nonce(), now.Add(QueryTimeout)
		l.queries++
		l.inFlight++
		l.options.Query(c.contact, l.target, c.nonce)
	}

	if l.inFlight == 0 {
		l.running = false
	}
}

// add inserts a contact by distance, evicting the farthest unqueried one if the list is full. Queried contacts stay so
// that failed ones are not retried.
func (l *Lookup) add(c wire.Contact) {
	if !c.ID.Valid() || c.ID == l.options.Self || !UsableAddress(c.Address) {
		return
	}

	at := len(l.candidates)
	for i := range l.candidates {
		if l.candidates[i].contact.ID == c.ID {
			return
		}
		if at == len(l.candidates) && l.candidates[i].contact.ID^l.target > c.ID^l.target {
			at = i
		}
	}

	if len(l.candidates) == candidatesMax {
		last := candidatesMax - 1
		for last >= at && l.candidates[last].stage != stageNew {
			last--
		}
		if last < at {
			return
		}
		l.candidates = slices.Delete(l.candidates, last, last+1)
	}

	l.candidates = slices.Insert(l.candidates, at, candidate{contact: c})
}
