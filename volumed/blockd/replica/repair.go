package replica

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"colloid.net/volumed/blockd/store"
)

// A replica replaces a sector that fails verification with a peer's copy. A valid checksum does not show that the copy is
// the right version, since the peer may be behind or ahead. So the replica notes its applied index when it asks, and uses
// an answer only if:
//
//   - the peer's image showed exactly one index, which is no lower than the noted one;
//   - the replica has itself applied the log up to there;
//   - no entry since the noted index has written the sector.
//
// The sector then has the same value at all three indexes.

const (
	repairsMax    = 4 // extents that are being repaired at a time
	repairRetry   = 2 * time.Second
	repairTimeout = 10 * time.Second // after which other extents get their turn
	// RepairWait is how long reads and copies wait for a replica that may have a damaged sector.
	RepairWait = 5 * time.Minute
)

// RepairRequest asks a member for an extent, as of Index or later.
type RepairRequest struct {
	Extent int64
	Index  uint64
}

// RepairReply holds an extent as it was at Index.
type RepairReply struct {
	Extent Extent
	Index  uint64
}

// damage describes an extent with bad sectors.
type damage struct {
	scheduled bool                    // it is in the queue, or being repaired
	counted   bool                    // store.Health.Errors includes it
	lost      []int64                 // the offsets of the sectors that no member has
	lostAt    uint64                  // the applied index when that was established
	replies   map[uint64]*RepairReply // the replies in the last attempt
}

// repair is one attempt to repair an extent.
type repair struct {
	RepairRequest
	bad         []int64 // offsets of the sectors that have been bad, and unwritten, since Index
	began, sent time.Duration
	replies     map[uint64]*RepairReply // by member
	zeros       map[int64]int           // by bad sector, how many members have the checksum of zeros for it
}

// countZeros takes in the checksums that one member has for its bad sectors.
func (r *repair) countZeros(checksums map[int64]uint32) {
	for _, sector := range r.bad {
		if store.IsChecksumOfZeros(checksums[sector]) {
			r.zeros[sector]++
		}
	}
}

// repairer is the part of a replica that replaces bad sectors.
type repairer struct {
	*Replica
	damaged   map[int64]*damage // by extent
	queue     []int64
	running   []*repair
	checking  int // extents that have left the queue, and are being read
	answering int // requests whose extents are being read
	retried   time.Duration
	withheld  time.Duration // when a copy first had to wait for the present damage, or 0
	asked     []*Message    // requests that this replica cannot answer yet
	// resuming is set while the replica looks for the bad sectors that the previous process has left. Those say nothing new
	// about the disk: they were counted before, or a power cut has torn their repair.
	resuming bool
}

// isExact reports whether the image shows the applied index and no other. Only then is a bad sector a sign of damage.
func (r *Replica) isExact() bool {
	applied := r.store.State.Index
	return applied > 0 && applied >= max(r.replayed, r.store.MixedUntil)
}

// noteBad schedules the repair of an extent, unless all the given sectors are known to be lost.
func (r *Replica) noteBad(extent int64, bad []int64) {
	if len(bad) == 0 {
		return
	}

	d := r.repairs.damaged[extent]
	if d == nil {
		d = &damage{}
		r.repairs.damaged[extent] = d
	}

	r.store.Health.Suspect = true
	r.scrub.noteDamage()
	if !containsAll(d.lost, bad) {
		r.repairs.schedule(extent)
	}
}

func (p *repairer) isIdle() bool { return len(p.queue) == 0 && p.checking == 0 && len(p.running) == 0 }

func (p *repairer) schedule(extent int64) {
	if d := p.damaged[extent]; !d.scheduled {
		d.scheduled = true
		p.queue = append(p.queue, extent)
	}
}

// awaitRepair returns the result of a read that needs the given bad sectors: nil, ErrRepairing or ErrLost.
func (r *Replica) awaitRepair(bad []int64) error {
	if len(bad) == 0 {
		return nil
	}

	p := &r.repairs
	extent := bad[0] / r.store.Identity().ExtentSize
	r.run(func() error {
		r.noteBad(extent, bad[:1])
		if i := slices.Index(p.queue, extent); i > 0 { // a workload is waiting for this one
			p.queue[0], p.queue[i] = p.queue[i], p.queue[0]
		}
		return nil
	})

	if d := p.damaged[extent]; d != nil && slices.Contains(d.lost, bad[0]) {
		return ErrLost
	}
	return ErrRepairing
}

// inspect returns the extent in a finished reading, and schedules the repair of its bad sectors.
func (r *Replica) inspect(reading *store.Reading) Extent {
	number := reading.Offset / r.store.Identity().ExtentSize
	r.noteBad(number, reading.Bad)
	return Extent{Number: number, Changed: r.store.Changed(number), IsDiscarded: !r.store.IsAllocated(number),
		Data: reading.Data, Bad: reading.Bad, Checksums: reading.Checksums}
}

// suspend puts the running repairs back into the queue. They cannot follow the changes that a copy makes.
func (p *repairer) suspend() {
	for _, attempt := range p.running {
		p.queue = append(p.queue, attempt.Extent)
	}
	p.running = nil
}

// noteWrites keeps the running repairs away from the sectors that an entry has written.
func (p *repairer) noteWrites(operations []byte) error {
	if len(p.running) == 0 {
		return nil
	}

	return decodeOperations(operations, func(o operation) error {
		for _, attempt := range p.running {
			attempt.bad = slices.DeleteFunc(attempt.bad, o.overwrites)
		}
		return nil
	})
}

// retry schedules the extents that are still damaged. Lost sectors can only be repaired by a write.
func (p *repairer) retry() {
	if len(p.damaged) == 0 || !p.isIdle() || p.now()-p.retried < repairRetry {
		return
	}

	p.retried = p.now()
	for _, extent := range slices.Sorted(maps.Keys(p.damaged)) {
		if d := p.damaged[extent]; len(d.lost) == 0 || p.store.Changed(extent) > d.lostAt {
			p.schedule(extent)
		}
	}
}

// advance does the work on this replica's repairs, and on those of its peers, that has become possible.
func (p *repairer) advance() {
	if !p.isExact() {
		return
	}

	p.answer()
	attempts := p.running
	p.running = nil
	for _, attempt := range attempts {
		p.proceed(attempt)
	}

	for len(p.queue) > 0 && p.checking+len(p.running) < repairsMax && !p.isBacklogged() {
		extent := p.queue[0]
		p.queue = p.queue[1:]
		p.checking++
		p.readExtent(extent, func(reading *store.Reading) {
			p.checking--
			p.begin(extent, reading)
		})
	}
}

func (p *repairer) readExtent(extent int64, done func(*store.Reading)) {
	reading := p.store.BeginReadExtent(extent)
	p.readInBackground([]*store.Reading{reading}, (*store.Reading).Run, func() error {
		done(reading)
		return nil
	})
}

// begin asks the other members for an extent, if a reading shows that it is damaged.
func (p *repairer) begin(extent int64, reading *store.Reading) {
	if !p.isExact() { // a copy has begun during the read
		p.queue = append(p.queue, extent)
		return
	}

	if len(reading.Bad) == 0 {
		delete(p.damaged, extent)
		if len(p.damaged) == 0 {
			p.withheld = 0
		}
		return
	}

	if d := p.damaged[extent]; !d.counted && reading.Corrupt > 0 {
		d.counted = true
		p.verifier.request(extent) // damage rarely comes alone
		if !p.resuming {
			p.store.Health.Errors += reading.Corrupt
		}
	}

	attempt := &repair{bad: reading.Bad, began: p.now(), replies: map[uint64]*RepairReply{}, zeros: map[int64]int{}}
	attempt.countZeros(reading.Checksums)
	attempt.RepairRequest = RepairRequest{Extent: extent, Index: p.store.State.Index}
	p.damaged[extent].replies = attempt.replies
	p.ask(attempt)
	p.proceed(attempt)
}

func (p *repairer) ask(attempt *repair) {
	attempt.sent = p.now()
	for _, m := range p.store.State.Members {
		if m.Replica != p.id && attempt.replies[m.Replica] == nil {
			p.post(&Message{From: p.id, To: m.Replica, RepairRequest: new(attempt.RepairRequest)})
		}
	}
}

// proceed uses the replies to an attempt, and adds the attempt to the running ones unless it is over.
func (p *repairer) proceed(attempt *repair) {
	allAnswered := true
	for _, m := range p.store.State.Members {
		reply := attempt.replies[m.Replica]
		if reply == nil || reply.Index > p.store.State.Index {
			allAnswered = allAnswered && m.Replica == p.id
			continue
		}
		p.install(attempt, &reply.Extent)
	}

	if allAnswered {
		p.restoreZeros(attempt)
	}

	d := p.damaged[attempt.Extent]
	switch now := p.now(); {
	case len(attempt.bad) == 0:
		// Verifying the extent once more ends its repair, or finds damage that has appeared meanwhile.
		d.lost = nil
		p.queue = append(p.queue, attempt.Extent)
	case allAnswered:
		d.scheduled = false
		d.lost = attempt.bad
		d.lostAt = p.store.State.Index
	case now-attempt.began >= repairTimeout:
		d.scheduled = false
		d.lost = nil
	default:
		if now-attempt.sent >= repairRetry {
			p.ask(attempt)
		}
		p.running = append(p.running, attempt)
	}
}

// restoreZeros repairs the sectors that are bad on all members, if all their checksums say that they were empty. No scrub
// reads unused space, so damage can gather there. One member's word is not enough: its disk may have lost a checksum.
func (p *repairer) restoreZeros(attempt *repair) {
	var left []int64
	for _, sector := range attempt.bad {
		if attempt.zeros[sector] < max(2, len(p.store.State.Members)) {
			left = append(left, sector)
			continue
		}
		p.store.RepairImage(make([]byte, store.SectorSize), sector)
	}

	attempt.bad = left
}

// install writes the sectors that a peer has intact, and then drops the peer's data.
func (p *repairer) install(attempt *repair, peer *Extent) {
	if peer.Data == nil {
		return
	}

	extentSize := p.store.Identity().ExtentSize

	// After damage to the table, this replica takes unused extents for written ones. Filling them could fill its disk.
	if peer.IsDiscarded && int64(len(attempt.bad)) == extentSize/store.SectorSize {
		p.store.RepairEmpty(attempt.Extent)
		attempt.bad = nil
	}

	var intact, left []int64
	for _, sector := range attempt.bad {
		start := sector % extentSize
		if start+store.SectorSize > int64(len(peer.Data)) || slices.Contains(peer.Bad, sector) {
			left = append(left, sector)
			continue
		}
		intact = append(intact, sector)
	}

	// A truncated file damages whole extents, so neighbouring sectors share one write.
	for len(intact) > 0 {
		count := 1
		for count < len(intact) && intact[count] == intact[count-1]+store.SectorSize {
			count++
		}

		start := intact[0] % extentSize
		p.store.RepairImage(peer.Data[start:][:count*store.SectorSize], intact[0])
		intact = intact[count:]
	}

	attempt.bad = left
	attempt.countZeros(peer.Checksums)
	peer.Data = nil
	peer.Checksums = nil
}

func (p *repairer) receive(from uint64, reply *RepairReply) {
	for _, attempt := range p.running {
		if attempt.Extent == reply.Extent.Number && reply.Index >= attempt.Index && attempt.replies[from] == nil {
			attempt.replies[from] = reply
		}
	}
}

// queueRequest keeps a request until this replica has applied its index. The oldest gives way to a new one.
func (p *repairer) queueRequest(m *Message) {
	extent := m.RepairRequest.Extent
	if extent < 0 || extent >= store.SizeMax/p.store.Identity().ExtentSize || indexOf(p.store.State.Members, m.From) < 0 {
		return
	}

	p.asked = append(p.asked, m)
	if len(p.asked) > 4*repairsMax {
		p.asked = p.asked[1:]
	}
}

func (p *repairer) answer() {
	requests := p.asked
	p.asked = nil
	for _, m := range requests {
		if m.RepairRequest.Index > p.store.State.Index || p.answering >= repairsMax {
			p.asked = append(p.asked, m)
			continue
		}

		p.answering++
		p.readExtent(m.RepairRequest.Extent, func(reading *store.Reading) {
			p.answering--
			if p.isExact() { // otherwise a copy has begun, and the member asks again
				reply := &RepairReply{Extent: p.inspect(reading), Index: p.store.State.Index}
				p.post(&Message{From: p.id, To: m.From, RepairReply: reply})
			}
		})
	}
}

func (p *repairer) listLost() (sectors int64, extents []int64) {
	for extent, d := range p.damaged {
		if len(d.lost) > 0 {
			sectors += int64(len(d.lost))
			extents = append(extents, extent)
		}
	}

	slices.Sort(extents)
	return sectors, extents
}

// withholds reports whether the copy of an extent to a member must wait for a repair.
//
// A voter that is down may have the only intact copy of a bad sector. If the member caught up without the sector, the
// volume would move on, and that voter's data could no longer be shown to be current.
func (p *repairer) withholds(extent Extent, to uint64) (bool, error) {
	members := p.store.State.Members
	receiver := indexOf(members, to)
	if len(extent.Bad) == 0 || receiver < 0 {
		return false, nil
	}

	// After a power cut, the sectors that the log has yet to rewrite may be bad without any damage.
	bad := slices.Clone(extent.Bad)
	err := visitUnapplied(p.store, func(o operation) error {
		bad = slices.DeleteFunc(bad, o.overwrites)
		return nil
	})

	mayHaveIt := func(m store.Member) bool {
		isThird := m.Replica != p.id && m.Cell != members[receiver].Cell // an earlier replica on that cell is gone
		return m.Voter && isThird && !p.damaged[extent.Number].isMissingOn(m.Replica, bad)
	}
	if err != nil || len(bad) == 0 || !slices.ContainsFunc(members, mayHaveIt) {
		return false, err
	}

	p.withheld = cmp.Or(p.withheld, p.now())
	return p.now()-p.withheld < RepairWait, nil
}

// isMissingOn reports whether a member has answered that it has none of the sectors.
func (d *damage) isMissingOn(member uint64, sectors []int64) bool {
	reply := d.replies[member]
	return reply != nil && containsAll(reply.Extent.Bad, sectors)
}

func containsAll(set, sectors []int64) bool {
	return !slices.ContainsFunc(sectors, func(sector int64) bool { return !slices.Contains(set, sector) })
}
