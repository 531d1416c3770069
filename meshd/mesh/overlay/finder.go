package overlay

import (
	"net/netip"
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

const (
	// finderWidth is k for lookups. Every member knows most others, so a few answers are enough.
	finderWidth = 4
	// The interval between lookups doubles while members stay lost.
	findIntervalMin = 2 * time.Second
	findIntervalMax = time.Minute
)

// FinderOptions configure a Finder. The callbacks must not call back into it.
type FinderOptions struct {
	Self    wire.CellID
	Members *Members
	Send    func(to wire.CellID, kind wire.Type, nonce uint32, payload []byte)
	Usable  func(*Member) bool // the member can be queried directly
	Lost    func(*Member) bool // the member does not answer at its known address
	// Found reports where a peer reaches a member. The caller must verify the address before using it.
	Found func(id wire.CellID, address netip.AddrPort)
}

// Finder locates members whose advertised addresses do not work. It keeps the addresses that have answered this cell
// in a k-bucket table, serves FIND_NODE from it, and runs one iterative lookup at a time (Maymounkov and Mazières,
// "Kademlia", 2002).
type Finder struct {
	options  FinderOptions
	table    *Table
	lookup   *Lookup
	target   wire.CellID
	nonce    uint32 // a counter is enough, because queries and answers are sealed
	next     clock.Instant
	interval time.Duration
	contacts []wire.Contact
	payload  []byte
}

// NewFinder returns a finder with an empty table.
func NewFinder(options FinderOptions) *Finder {
	f := &Finder{options: options, table: NewTable(TableOptions{Self: options.Self})}
	f.lookup = NewLookup(LookupOptions{
		Self: options.Self, K: finderWidth, Failed: f.table.Failed,
		Nonce: func() uint32 { f.nonce++; return f.nonce },
		Query: func(to wire.Contact, target wire.CellID, nonce uint32) {
			f.payload = wire.AppendFindNode(f.payload[:0], target)
			options.Send(to.ID, wire.TypeFindNode, nonce, f.payload)
		},
	})

	return f
}

// Reached records that a member answered at its current address.
func (f *Finder) Reached(now clock.Instant, m *Member) {
	f.table.Insert(now, wire.Contact{ID: m.ID, Address: m.Address}, m.RTT)
}

// Forget removes a cell that is no longer a member.
func (f *Finder) Forget(id wire.CellID) { f.table.Remove(id) }

// Bootstrap looks up this cell's own ID after a join, starting from the members that it has heard. This fills the
// nearest buckets and finds working addresses for its neighbours.
func (f *Finder) Bootstrap(now clock.Instant) {
	f.options.Members.Each(func(m *Member) bool {
		if m.Heard != 0 && f.options.Usable(m) {
			f.Reached(now, m)
		}
		return true
	})
	f.start(now, f.options.Self)
}

// Find looks up a member, unless a lookup is running. Members behind a NAT are left to NAT traversal, because their
// address depends on the observer.
func (f *Finder) Find(now clock.Instant, m *Member) {
	if !f.lookup.Running() && !m.NeedsHelp() {
		f.start(now, m.ID)
	}
}

func (f *Finder) start(now clock.Instant, target wire.CellID) {
	f.target = target
	f.contacts = f.table.Closest(target, BucketSizeMax, f.contacts[:0])
	f.lookup.Start(now, target, slices.DeleteFunc(f.contacts, f.unusable))
}

func (f *Finder) unusable(c wire.Contact) bool {
	m := f.options.Members.Get(c.ID)
	return m == nil || c.ID == f.target || !f.options.Usable(m)
}

// Tick advances the running lookup, or starts one for the next lost member.
func (f *Finder) Tick(now clock.Instant) {
	f.lookup.Tick(now)
	if f.lookup.Running() || !f.next.Reached(now) {
		return
	}

	var next *Member // round robin: the first after the previous target
	for i := range f.options.Members.Len() {
		m := f.options.Members.At(i)
		lost := !m.NeedsHelp() && f.options.Lost(m)
		if lost && (next == nil || m.ID-f.target-1 < next.ID-f.target-1) {
			next = m
		}
	}

	if next == nil {
		f.interval = 0
	} else {
		f.start(now, next.ID)
	}

	f.interval = min(max(2*f.interval, findIntervalMin), findIntervalMax)
	f.next = now.Add(f.interval)
}

// Deadline returns when a query times out. New lookups rely on the failure detector's regular ticks.
func (f *Finder) Deadline() clock.Instant { return f.lookup.Deadline() }

// Receive handles an authenticated FIND_NODE or NODES message. It returns an error if the payload is malformed.
func (f *Finder) Receive(now clock.Instant, header wire.Header, payload []byte) error {
	if header.Type == wire.TypeFindNode {
		target, err := wire.ParseFindNode(payload)
		if err != nil {
			return err
		}
		f.contacts = f.table.Closest(target, BucketSizeMax, f.contacts[:0])
		f.payload = wire.AppendNodes(f.payload[:0], f.contacts)
		f.options.Send(header.Sender, wire.TypeNodes, header.Nonce, f.payload)
		return nil
	}

	nodes, err := wire.ParseNodes(payload, wire.Options{Loopback: true})
	if err != nil {
		return err
	}

	f.contacts = f.contacts[:0]
	for i := range nodes.Len() {
		f.contacts = append(f.contacts, nodes.At(i))
	}

	if !f.lookup.Receive(now, header.Sender, header.Nonce, slices.DeleteFunc(f.contacts, f.unusable)) {
		return nil
	}
	if m := f.options.Members.Get(header.Sender); m != nil {
		f.Reached(now, m)
	}

	for i := range nodes.Len() {
		c := nodes.At(i)
		m := f.options.Members.Get(c.ID)
		if m == nil || m.Address == c.Address || m.NeedsHelp() {
			continue
		}
		if m.ID == f.target || m.Heard == 0 || f.options.Lost(m) {
			f.options.Found(c.ID, c.Address)
		}
	}

	return nil
}
