package replica

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"colloid.net/volumed/blockd/store"
	"colloid.net/volumed/blockd/undo"
)

// A volume reserves nothing. The leader asks the members how large an image their disks could hold, and admits a write to
// an extent that is not allocated only within that credit of itself and a majority. So the disks rarely refuse an entry.
//
// No acknowledged write depends on the credit. An entry is durable in the log, which needs no new space. A replica whose
// disk refuses to apply it is starved: it waits with the entry in its log, and takes no further ones.

const (
	// A leader asks for offers at the shorter interval while its image changes in size, or while it lacks something.
	askInterval     = 200 * time.Millisecond
	idleAskInterval = 2 * time.Second
	// shortageTime is how long a write waits for new credit before the volume counts as being out of space.
	shortageTime = time.Second
	// rescueTime is how long a rescue outlasts the shortage, which the use of the reserve hides.
	rescueTime = 10 * time.Second
)

// Disk is the file system that holds a replica's files.
type Disk interface {
	// Measure describes the disk for a replica whose device has size bytes. With borrow, the replica asks for the host's
	// reserve, and otherwise gives it back. It is called in the background.
	Measure(size int64, borrow bool) DiskSpace
}

// DiskSpace describes a Disk in bytes.
type DiskSpace struct {
	Total int64
	// Room is what all volumes together should still take. It is negative if they have taken more.
	Room int64
	// Reclaimable is the space that can be freed by deleting the other volumes' snapshots and closing views.
	// Margin is how far below 0 Room may fall before all snapshots but the protected ones must go.
	Reclaimable, Margin int64
	// Superseded is the sum of the other volumes' SpaceRequest.Superseded.
	Superseded int64
	// HasLargerHistory is set if another volume should give up snapshots before this one.
	HasLargerHistory bool
	// Credit is what this replica and Rivals others may still take. It reaches beyond Room, for the writes that a file
	// system has already accepted, and includes the host's reserve while the replica has it.
	Credit int64
	Rivals int
	// Reserve is the most that the host's reserve can supply.
	Reserve int64
	// LosesFreedSpace is set if the replica could not allocate again what it frees.
	LosesFreedSpace bool
}

// SpaceRequest asks a member for a SpaceOffer.
type SpaceRequest struct {
	Allocated int64 // the bytes of the leader's image
	IsRescue  bool  // the volume needs the hosts' reserves to be mounted
	// Evictable is the part of Allocated that the leader would free for lack of space, by deleting snapshots.
	Evictable int64
	// Superseded is a further part that it would free, but only for the volume's own writes.
	Superseded int64
	// Pledged is what it can free once its writes advance again. It is 0 unless starved members hold them up.
	Pledged int64
}

// HistorySpace describes the snapshots of a leader in bytes. Size is that of all; for the rest, see SpaceRequest.
type HistorySpace struct{ Size, Evictable, Superseded int64 }

// SpaceOffer describes a member's disk. Capacity and Limit are the bytes that its image would have with DiskSpace.Room
// and DiskSpace.Credit. For the rest, see Room.
//
// An offer names sizes of the image and not free bytes, so it stays true while the member lags behind the leader.
type SpaceOffer struct{ Total, Capacity, Limit, Crowded, Critical, Exhausted, Potential int64 }

const (
	// starvedLimit is the Limit of a starved member, which cannot even overwrite.
	starvedLimit = -1
	// jammedLimit takes its place once the member takes no further entries.
	jammedLimit = -2
)

// Space keeps a replica within its disk, and a leader within those of a majority. Its methods count as the replica's.
type Space struct {
	replica *Replica
	disk    Disk
	wake    func()

	measuring bool
	reserve   int64 // as last measured
	request   SpaceRequest
	requested time.Duration // when the request was made
	asker     uint64        // the replica that made it

	// The rest belongs to a leader.
	history  HistorySpace
	offers   map[uint64]SpaceOffer // by member
	outdated []uint64              // the members that have made no offer since Refresh
	admitted map[int64]uint64      // extents that unapplied writes will allocate, with the number of their batch
	refused  int64                 // the bytes that a waiting write needs, or 0
	awaited  Demand                // of a mount that has not begun
	blocked  time.Duration         // since when writes have waited for space, or 0
	rescued  time.Duration         // the end of the rescue
}

// NewSpace returns the Space of a replica. It calls wake when a member makes its first offer.
func NewSpace(r *Replica, disk Disk, wake func()) *Space {
	r.space = &Space{replica: r, disk: disk, wake: wake, offers: map[uint64]SpaceOffer{}, admitted: map[int64]uint64{}}
	return r.space
}

func (s *Space) now() time.Duration { return s.replica.now() }

// Allocated returns the bytes of disk space that the image needs.
func (s *Space) Allocated() int64 { return s.replica.store.Allocated() }

// IsStarved reports whether the replica waits for disk space, for its image or for a checkpoint that its log will soon need.
func (s *Space) IsStarved() bool {
	r := s.replica
	needsCheckpoint := r.retryCheckpoint != nil && r.store.Free() < r.store.Identity().LogSize/2
	return r.starved != nil || needsCheckpoint
}

// IsJammed reports whether this replica, or a majority of those that it leads, is starved and takes no further entries.
func (s *Space) IsJammed() bool {
	defer s.replica.beginEvent().end()

	limit, isKnown := s.bottleneck(limitOf)
	return s.replica.isJammed() || (isKnown && limit.Limit == jammedLimit)
}

func (r *Replica) isJammed() bool { return r.starved != nil && r.isBacklogged() }

// Receive takes the place of Replica.Receive.
func (s *Space) Receive(m *Message) {
	r := s.replica
	switch {
	case m.SpaceRequest == nil && m.SpaceOffer == nil:
		r.Receive(m)
	case m.To != r.id || r.err != nil:
	case m.SpaceRequest != nil:
		s.answer(m.From, *m.SpaceRequest)
	case indexOf(r.store.State.Members, m.From) >= 0:
		s.accept(m.From, *m.SpaceOffer)
	}
}

// answer measures the disk, and makes an offer.
func (s *Space) answer(to uint64, request SpaceRequest) {
	s.request = request
	s.requested = s.now()
	s.asker = to
	if s.measuring {
		return
	}

	r := s.replica
	size, occupied, borrow := r.store.State.Size, r.store.Occupied(), s.shouldBorrow()
	var disk DiskSpace
	s.measuring = true
	r.inBackground(func() { disk = s.disk.Measure(size, borrow) }, func() error {
		s.measuring = false
		s.reserve = disk.Reserve
		offer := s.offerFor(disk, occupied)
		if borrow && !request.IsRescue {
			offer.Limit = min(offer.Limit, occupied) // the reserve is for the log, and not for new writes
		}

		if s.asker == r.id {
			s.accept(r.id, offer)
		} else {
			r.config.Send(&Message{From: r.id, To: s.asker, SpaceOffer: &offer})
		}
		return nil
	})
}

func (s *Space) offerFor(disk DiskSpace, occupied int64) SpaceOffer {
	atFloor := occupied + disk.Room
	offer := SpaceOffer{
		Total: disk.Total, Capacity: atFloor + disk.Reclaimable, Limit: occupied + s.shareOf(disk, occupied),
		Crowded: atFloor, Critical: atFloor + disk.Margin,
		Exhausted: atFloor + disk.Reclaimable + disk.Margin, Potential: atFloor + disk.Reclaimable + disk.Superseded,
	}

	// The larger history goes first, so each threshold of this volume moves to the next one.
	if disk.HasLargerHistory {
		offer.Crowded = offer.Critical
		offer.Critical = offer.Exhausted
	}
	if disk.LosesFreedSpace && s.asker == s.replica.id {
		offer.Limit = 0 // or each discard would admit a write that starves the leader
	}
	if s.IsStarved() {
		offer.Limit = starvedLimit
	}
	if s.replica.isJammed() {
		offer.Limit = jammedLimit
	}
	return offer
}

// SetHistory sets what a leader tells its members about its snapshots.
func (s *Space) SetHistory(history HistorySpace) { s.history = history }

// Superseded returns the last leader's SpaceRequest.Superseded.
func (s *Space) Superseded() int64 {
	return max(0, min(s.request.Superseded, s.replica.store.Occupied()))
}

// Evictable returns the bytes of this replica's files that the last leader would free for lack of space. That includes
// those that it has freed already, or the host's other volumes would lose their room until this replica has caught up.
func (s *Space) Evictable() int64 {
	if s.asker == 0 {
		return 0
	}

	occupied := s.replica.store.Occupied()
	staying := max(0, s.request.Allocated-s.request.Evictable)
	return max(0, occupied-staying)
}

// shareOf returns this replica's part of a disk's credit. The shares are equal, so that together they do not exceed it. But
// a replica that is far behind first counts what it has to copy, or it would seem to be full.
func (s *Space) shareOf(disk DiskSpace, occupied int64) int64 {
	toCopy := s.request.Allocated - occupied - s.replica.store.Identity().LogSize
	toCopy = min(max(0, toCopy), disk.Credit)
	return toCopy + (disk.Credit-toCopy)/int64(disk.Rivals+1)
}

// shouldBorrow reports whether the host's reserve would let this replica catch up. Otherwise it would only use the reserve
// up, and no volume on the host could be rescued.
func (s *Space) shouldBorrow() bool {
	missing := s.request.Allocated - s.replica.store.Occupied()
	if s.request.IsRescue {
		return missing <= s.reserve
	}

	// The discards that would end its shortage come after the entry that it cannot apply. Either they are in the log already,
	// or the leader will delete snapshots as soon as the log takes entries again.
	return s.IsStarved() && missing <= min(s.request.Pledged, s.reserve)
}

func (s *Space) accept(from uint64, offer SpaceOffer) {
	if _, known := s.offers[from]; !known {
		s.wake()
	}
	s.offers[from] = offer
	s.outdated = slices.DeleteFunc(s.outdated, func(member uint64) bool { return member == from })
}

// Refresh makes the next Maintain ask for new offers.
func (s *Space) Refresh() {
	s.requested -= idleAskInterval
	s.outdated = slices.Collect(maps.Keys(s.offers))
}

// IsFresh reports whether the members that are up have made an offer since Refresh.
func (s *Space) IsFresh() bool {
	defer s.replica.beginEvent().end()
	return !slices.ContainsFunc(s.outdated, s.isUp)
}

// Maintain does a leader's periodic work. The driver calls it at least on each tick. mayRescue is set while no workload
// can write to the volume, and so none could use up the hosts' reserves.
func (s *Space) Maintain(mayRescue bool) {
	defer s.replica.beginEvent().end()

	r := s.replica
	if r.err != nil || !r.isLeader() {
		clear(s.offers)
		s.blocked = 0
		return
	}

	maps.DeleteFunc(s.offers, func(member uint64, _ SpaceOffer) bool { return indexOf(r.store.State.Members, member) < 0 })
	limit, isKnown := s.bottleneck(limitOf)
	if s.refused > 0 && isKnown && s.promised()+s.refused <= limit.Limit {
		s.refused = 0
	}

	isStarved := isKnown && limit.Limit <= starvedLimit
	isShort := isKnown && (s.refused > 0 || !s.meetsDemand(limit.Limit))
	if isStarved || isShort {
		s.blocked = cmp.Or(s.blocked, s.now())
	} else {
		s.blocked = 0
	}

	// A mount can finish before starved replicas have used their hosts' reserves. They grant no credit, so their rescue may go on.
	mayRescue = mayRescue && (isStarved || !s.awaited.SparesReserve)
	if mayRescue && (isStarved || s.shortage() > 0) {
		s.rescued = s.now() + rescueTime
	} else if !mayRescue && !isStarved {
		s.rescued = 0
	}

	request := SpaceRequest{
		Allocated: s.Allocated(), IsRescue: s.now() < s.rescued, Evictable: s.history.Evictable, Superseded: s.history.Superseded,
	}
	if isStarved {
		request.Pledged = s.history.Size
	}
	s.ask(request)
}

// Demand is the space without which a mount does not begin. Even the zero value is not met while the disks are starved.
type Demand struct {
	Bytes         int64
	SparesReserve bool // the hosts' reserves do not count
}

// Await reports whether the leader and a majority meet a demand. Until they do, it counts like a write that waits for space. It replaces
// the previous demand, and ends with the device.
func (s *Space) Await(d Demand) (isMet, isKnown bool) {
	defer s.replica.beginEvent().end()

	s.awaited = d
	limit, isKnown := s.bottleneck(limitOf)
	return s.meetsDemand(limit.Limit), isKnown
}

func (s *Space) meetsDemand(limit int64) bool {
	if s.awaited.Bytes == 0 {
		return limit > starvedLimit
	}
	return s.promised()+s.awaited.Bytes <= limit
}

// shortage returns for how long the volume has been out of space, or 0.
func (s *Space) shortage() time.Duration {
	if s.blocked == 0 || s.now()-s.blocked < shortageTime {
		return 0
	}
	return s.now() - s.blocked
}

func (s *Space) ask(request SpaceRequest) {
	r := s.replica
	interval := idleAskInterval
	if request != s.request || s.blocked != 0 || s.lacksOffers() {
		interval = askInterval
	}
	if s.asker == r.id && request.IsRescue == s.request.IsRescue && s.now()-s.requested < interval {
		return
	}

	s.answer(r.id, request)
	for _, m := range r.store.State.Members {
		if m.Replica != r.id {
			r.config.Send(&Message{From: r.id, To: m.Replica, SpaceRequest: new(request)})
		}
	}
}

func (s *Space) isUp(member uint64) bool {
	heard, ever := s.replica.members.heard[member]
	return member == s.replica.id || (ever && s.now()-heard < promiseTime)
}

// lacksOffers reports whether a voter that is up has made no offer.
func (s *Space) lacksOffers() bool {
	return slices.ContainsFunc(s.replica.store.State.Members, func(m store.Member) bool {
		_, known := s.offers[m.Replica]
		return m.Voter && !known && s.isUp(m.Replica)
	})
}

// memberSpace is a voter and its offer.
type memberSpace struct {
	store.Member
	SpaceOffer
}

func limitOf(m memberSpace) int64     { return m.Limit }
func capacityOf(m memberSpace) int64  { return m.Capacity }
func crowdedOf(m memberSpace) int64   { return m.Crowded }
func criticalOf(m memberSpace) int64  { return m.Critical }
func exhaustedOf(m memberSpace) int64 { return m.Exhausted }
func potentialOf(m memberSpace) int64 { return m.Potential }
func totalOf(m memberSpace) int64     { return m.Total }

// ranking returns the voters that are up and have made an offer, by descending value, and the size of a majority.
func (s *Space) ranking(value func(memberSpace) int64) (voters []memberSpace, majority int) {
	var count int
	for _, m := range s.replica.store.State.Members {
		if !m.Voter {
			continue
		}

		count++
		if offer, known := s.offers[m.Replica]; known && s.isUp(m.Replica) {
			voters = append(voters, memberSpace{m, offer})
		}
	}

	slices.SortStableFunc(voters, func(a, b memberSpace) int { return cmp.Compare(value(b), value(a)) })

	// A leader of two claims the casting vote rather than refuse a write that only its peer has no space for.
	if r := s.replica; count == 2 && !r.casting.isOutOfReach(r.store.State.Ticket) {
		return voters, 1
	}
	return voters, count/2 + 1
}

// isShort reports whether a member lacks the space for the writes that the leader has admitted. s may be nil.
func (s *Space) isShort(member uint64) bool {
	if s == nil {
		return false
	}

	offer, known := s.offers[member]
	return known && offer.Limit < s.promised()
}

// bottleneck returns the voter with the highest value that both the leader and a majority reach.
func (s *Space) bottleneck(value func(memberSpace) int64) (voter memberSpace, isKnown bool) {
	voters, majority := s.ranking(value)
	leader := slices.IndexFunc(voters, func(m memberSpace) bool { return m.Replica == s.replica.id })
	if leader < 0 || len(voters) < majority {
		return memberSpace{}, false
	}
	return voters[max(leader, majority-1)], true
}

// promised returns the bytes that the image needs once all admitted writes are applied.
func (s *Space) promised() int64 {
	state := &s.replica.store.State
	if d := s.replica.device; d != nil && state.Writer == d.writer {
		maps.DeleteFunc(s.admitted, func(_ int64, batch uint64) bool { return batch <= state.Sequence })
	}
	return s.Allocated() + int64(len(s.admitted))*s.replica.store.Identity().ExtentSize
}

// admit returns nil if a device may stage an operation. s may be nil.
func (s *Space) admit(d *Device, o operation) error {
	if s == nil || o.kind != opWrite {
		return nil
	}

	var fresh []int64
	size := s.replica.store.Identity().ExtentSize
	for extent := o.offset / size; extent*size < o.offset+o.length; extent++ {
		if !s.replica.store.IsAllocated(extent) && s.admitted[extent] <= s.replica.store.State.Sequence {
			fresh = append(fresh, extent)
		}
	}
	if len(fresh) == 0 {
		return nil
	}

	needed := int64(len(fresh)) * size
	if limit, isKnown := s.bottleneck(limitOf); !isKnown || s.promised()+needed > limit.Limit {
		s.refused = needed
		if !isKnown { // as after every election
			return ErrWait
		}
		return undo.ErrNoSpace
	}

	s.refused = 0
	s.blocked = 0
	for _, extent := range fresh {
		s.admitted[extent] = d.sequence() + 1
	}
	return nil
}

// Withdraw says that no write waits for space any more. The volume would otherwise count as blocked until the space appears.
func (s *Space) Withdraw() {
	if s.refused > 0 {
		s.refused = 0
		s.blocked = 0
	}
}

// forgetWrites is called when a device is attached or detached. s may be nil.
func (s *Space) forgetWrites() {
	if s != nil {
		clear(s.admitted)
		s.awaited = Demand{}
		s.refused = 0
		s.blocked = 0
	}
}

// Room is a leader's knowledge of the disks of itself and a majority. Sizes are in bytes.
type Room struct {
	// Capacity is how large the image may become. It is 0 if the disks grant nothing more than a rescue needs.
	Capacity int64
	// Crowded is the size of the image above which some voter needs the space of automatic snapshots. Above Critical, the
	// leader or a majority is close to refusing writes, and no much larger history will end that shortage.
	Crowded, Critical int64
	// Exhausted is what Critical will be once the other volumes have evicted their snapshots.
	Exhausted int64
	// Potential is what Capacity would be without the other volumes' superseded snapshots. It may be negative. The volume's own
	// writes leave it unchanged, so it falls by what others take.
	Potential int64
	// Cell is the cell whose disk sets the capacity.
	Cell uint64
	// Blocked is how long writes have been waiting for space.
	Blocked time.Duration
	// DiskSize is the size of the median voter's disk.
	DiskSize int64
}

// limitingCell returns the cell of the bottleneck. It names the leader only if a majority of the others has clearly more space,
// because the workloads then stop in order to move.
func (s *Space) limitingCell(bottleneck memberSpace) uint64 {
	voters, majority := s.ranking(capacityOf)
	others := slices.DeleteFunc(voters, func(m memberSpace) bool { return m.Replica == s.replica.id })
	if bottleneck.Replica != s.replica.id || len(others) < majority {
		return bottleneck.Cell
	}

	if next := others[majority-1]; next.Capacity < bottleneck.Capacity+s.replica.store.Identity().LogSize {
		return next.Cell
	}
	return bottleneck.Cell
}

// Room returns the present room. It is unknown unless this replica leads, and a majority has answered.
func (s *Space) Room() (room Room, isKnown bool) {
	defer s.replica.beginEvent().end()

	capacity, isKnown := s.bottleneck(capacityOf)
	if !isKnown || !s.replica.isLeader() {
		return Room{}, false
	}

	voters, majority := s.ranking(totalOf)
	room = Room{Capacity: max(0, capacity.Capacity), Cell: s.limitingCell(capacity), DiskSize: voters[majority-1].Total}
	room.Blocked = s.shortage()

	// Data may outgrow the smallest disk, but automatic snapshots are not worth a replica.
	voters, _ = s.ranking(crowdedOf)
	room.Crowded = voters[len(voters)-1].Crowded
	critical, _ := s.bottleneck(criticalOf)
	room.Critical = critical.Critical

	exhausted, _ := s.bottleneck(exhaustedOf)
	room.Exhausted = exhausted.Exhausted
	potential, _ := s.bottleneck(potentialOf)
	room.Potential = potential.Potential

	// Deleted data counts as room, but a file system need not reuse its place.
	if room.Blocked > 0 || s.request.IsRescue {
		limit, _ := s.bottleneck(limitOf)
		room.Capacity = 0
		room.Cell = limit.Cell
	}

	return room, !s.lacksOffers() || room.Capacity > s.Allocated()
}
