package replica

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"colloid.net/volumed/blockd/store"
)

const (
	askInterval  = 200 * time.Millisecond
	reserveRetry = 2 * time.Second
	// offerLifetime is how long a leader relies on a member's answer.
	offerLifetime = 2 * time.Second
	// extentsPerStep is the unit of growth, which makes the size of a device a whole number of MiB.
	extentsPerStep = 4
)

// Disk is the file system that holds a replica's files. All sizes are in bytes.
type Disk interface {
	// Room returns what volumes may still take of it.
	Room() int64
	// Allocated returns what the image takes.
	Allocated() int64
	// Reserve allocates everything that a device of the given size needs. It is called in the background.
	Reserve(size int64) error
}

// Space reserves the disk space of a replica, and negotiates the growth of its device. Its methods count as the replica's.
type Space struct {
	replica *Replica
	disk    Disk
	wake    func()

	reserved int64
	needed   int64 // the size of the device, as far as this replica has heard
	running  bool
	err      error
	retry    time.Duration
	asker    uint64 // the replica that waits for the result, or 0
	starved  bool

	offers map[uint64]timedOffer // by member
	growth growth
}

type timedOffer struct {
	SpaceOffer
	expires time.Duration
}

// growth is a leader's attempt to enlarge the device.
type growth struct {
	target    int64 // the size that the members were last asked to reserve
	asked     time.Duration
	shortCell uint64
}

// Need describes how large a device should become, in bytes.
type Need struct {
	Least, Wanted int64
	IsUrgent      bool // a majority is enough, even if that costs another replica its reservation
}

// NewSpace returns the Space of a replica. It calls wake when Grow may be able to take another step.
func NewSpace(r *Replica, disk Disk, wake func()) *Space {
	return &Space{replica: r, disk: disk, wake: wake, offers: map[uint64]timedOffer{}}
}

// Reserved returns the size of device for which the disk space is allocated, in bytes.
func (s *Space) Reserved() int64 { return s.reserved }

// Problem returns the reason why a part of the device has no disk space, or nil.
func (s *Space) Problem() error {
	if s.reserved >= s.needed {
		return nil
	}
	return s.err
}

// IsStarved reports whether the reservation is incomplete and the disk has reached its floor. The replica then ignores its
// peers, like one whose disk hangs, because their writes would fill the disk to the last byte.
func (s *Space) IsStarved() bool { return s.starved }

// ShortCell returns the cell whose disk has prevented the last call of Grow, or 0.
func (s *Space) ShortCell() uint64 { return s.growth.shortCell }

func (s *Space) now() time.Duration { return s.replica.config.Now() }

func (s *Space) wholeSteps(size int64) int64 {
	return size - size%(extentsPerStep*s.replica.store.Identity().ExtentSize)
}

// Maintain allocates what the device still lacks. The driver calls it at least on each tick.
func (s *Space) Maintain() {
	s.needed = max(s.needed, s.replica.store.State.Size)
	s.reserve(s.needed)
	s.starved = s.Problem() != nil && s.disk.Room() <= 0
}

// reserve starts to allocate the image, if it is smaller than size.
func (s *Space) reserve(size int64) {
	if size <= s.reserved || s.running || s.now() < s.retry {
		return
	}

	s.running = true
	s.replica.config.Background(func() error { return s.disk.Reserve(size) }, func(err error) {
		s.running = false
		s.err = err
		if err != nil {
			s.retry = s.now() + reserveRetry
		} else {
			s.reserved = size
		}

		s.sendOffer(s.asker)
		s.asker = 0
		s.wake()
	})
}

// offer describes this replica's disk space.
func (s *Space) offer() SpaceOffer {
	offer := SpaceOffer{Reserved: s.reserved, Limit: s.reserved}
	if s.now() >= s.retry {
		room := max(0, s.disk.Room())
		overhead := room / 32 // for the checksums, and for what others write meanwhile
		offer.Limit = max(s.reserved, s.wholeSteps(s.disk.Allocated()+room-overhead))
	}
	return offer
}

func (s *Space) sendOffer(to uint64) {
	s.replica.config.Send(&Message{From: s.replica.id, To: to, SpaceOffer: new(s.offer())})
}

// Receive takes the place of Replica.Receive.
func (s *Space) Receive(m *Message) {
	switch {
	case s.starved || m.To != s.replica.id:
	case m.SpaceRequest != nil:
		if size := m.SpaceRequest.Size; size <= min(s.offer().Limit, store.SizeMax) {
			s.asker = m.From
			s.reserve(size)
		}
		s.sendOffer(m.From)
	case m.SpaceOffer != nil:
		maps.DeleteFunc(s.offers, func(_ uint64, o timedOffer) bool { return s.now() >= o.expires })
		s.offers[m.From] = timedOffer{*m.SpaceOffer, s.now() + offerLifetime}
		s.wake()
	default:
		if m.Reply != nil { // a copy writes to the image long before it sets the replica's size
			s.needed = max(s.needed, min(m.Reply.State.Size, store.SizeMax))
		}
		s.replica.Receive(m)
	}
}

// memberSpace is a member and its offer, which is zero if it is down.
type memberSpace struct {
	store.Member
	SpaceOffer
	isOwner bool
}

func limitOf(m memberSpace) int64    { return m.Limit }
func reservedOf(m memberSpace) int64 { return m.Reserved }

// bottleneck returns the member with the highest value that both the owner and a majority of the voters reach.
func bottleneck(members []memberSpace, value func(memberSpace) int64) memberSpace {
	voters := slices.DeleteFunc(slices.Clone(members), func(m memberSpace) bool { return !m.Voter })
	slices.SortStableFunc(voters, func(a, b memberSpace) int { return cmp.Compare(value(b), value(a)) })
	owner := slices.IndexFunc(voters, func(m memberSpace) bool { return m.isOwner })
	if owner < 0 {
		return memberSpace{} // it is about to step down
	}
	return voters[max(owner, len(voters)/2)]
}

// planGrowth returns the size that the members should reserve for a device of size bytes, or else the cell that lacks
// the room.
func planGrowth(size int64, n Need, members []memberSpace) (target int64, shortCell uint64) {
	ofMajority := bottleneck(members, limitOf)
	tightest := ofMajority
	for _, m := range members {
		keepsUp := m.Limit >= size
		if keepsUp && m.Limit < tightest.Limit {
			tightest = m
		}
	}

	if tightest.Limit < n.Least && n.IsUrgent {
		tightest = ofMajority
	}
	if tightest.Limit < n.Least {
		return 0, tightest.Cell
	}

	return min(n.Wanted, tightest.Limit), 0
}

// Grow takes the next step towards a larger device. The device grows only into space that the owner and a majority have
// reserved, because a committed write must never find their disks full. status is the replica's present one.
func (s *Space) Grow(n Need, status *Status) {
	g := &s.growth
	if n.Least <= status.State.Size || !status.Leading {
		*g = growth{}
		return
	}

	members, isComplete := s.collectOffers(status)
	var target int64
	if isComplete {
		target, g.shortCell = planGrowth(status.State.Size, n, members)
	}

	s.reserve(target)
	if target > g.target || s.now()-g.asked >= askInterval {
		g.target = target
		g.asked = s.now()
		for _, m := range members {
			if !m.isOwner {
				s.replica.config.Send(&Message{From: s.replica.id, To: m.Replica, SpaceRequest: &SpaceRequest{Size: target}})
			}
		}
	}

	size := s.wholeSteps(min(target, bottleneck(members, reservedOf).Reserved))
	if size >= n.Least {
		s.replica.Grow(size)
	}
}

// collectOffers returns all members, and whether each one that is up has answered.
func (s *Space) collectOffers(status *Status) (members []memberSpace, isComplete bool) {
	isComplete = true
	for i, member := range status.State.Members {
		m := memberSpace{Member: member, isOwner: member.Replica == s.replica.id}
		switch offer := s.offers[member.Replica]; {
		case m.isOwner:
			m.SpaceOffer = s.offer()
		case s.now() < offer.expires:
			m.SpaceOffer = offer.SpaceOffer
		case status.Progress[i].Responding:
			isComplete = false
		}
		members = append(members, m)
	}

	return members, isComplete
}
