package blockd

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"

	"colloid.net/internal/diskbudget"
	"colloid.net/ipc/blockpb"
	"colloid.net/volumed/blockd/replica"
	"colloid.net/volumed/blockd/store"
)

const (
	// A device without a quota starts with sizeFirst bytes. It grows when less than a quarter of it, or less than freeMin,
	// is available: by half, but by no less than sizeFirst. On a disk that is short of space it grows by as little as
	// stepMin, which makes images and old snapshots give way for the next step.
	sizeFirst = 512 << 20
	freeMin   = 384 << 20
	stepMin   = 64 << 20
	// freeUrgent is the available space below which a device grows even if a minority of its replicas has no room.
	freeUrgent = 256 << 20

	askInterval = 200 * time.Millisecond
	// offerLifetime is how long a leader relies on a member's answer.
	offerLifetime = 2 * time.Second
)

func wholeMiB(bytes int64) int64 { return bytes &^ (1<<20 - 1) }

// reservation is the disk space that has been allocated to the image.
type reservation struct {
	size    int64
	needed  int64 // the size of the device, as far as this replica has heard
	running bool
	err     error
	retry   time.Time
	asker   uint64 // the replica that waits for the result, or 0
	// starved is set while the reservation is incomplete and the disk has reached its floor. The replica then ignores its
	// peers, like one whose disk hangs, because their writes would fill the disk to the last byte.
	starved bool
}

// problem returns the reason why a part of the device has no disk space, or nil.
func (r *reservation) problem() error {
	if r.size >= r.needed {
		return nil
	}
	return r.err
}

func (r *reservation) describe(status *blockpb.Status) {
	status.AllocatedMib = uint32((logSize + r.size + store.ChecksumBytes(r.size)) >> 20)
	status.Unreserved = r.problem() != nil
	status.Starved = r.starved
	if r.starved {
		status.Problem = "its replica takes no writes: " + describe(r.err)
	}
}

// maintainReservation allocates what a device of the given size still lacks.
func (v *volume) maintainReservation(size int64) {
	r := &v.reservation
	r.needed = max(r.needed, size)
	v.reserve(r.needed)
	r.starved = r.problem() != nil && v.room() <= 0
}

// room returns the bytes that volumes may still take of the disk.
func (v *volume) room() int64 {
	disk, _ := diskbudget.Measure(v.directory) // a disk that does not answer has no room
	return disk.Room(diskbudget.Volumes)
}

// reserve starts to allocate the image, if it is smaller than size.
func (v *volume) reserve(size int64) {
	r := &v.reservation
	if size <= r.size || r.running || time.Now().Before(r.retry) {
		return
	}

	r.running = true
	files := v.files
	v.inBackground(func() error { return files.reserve(size) }, func(err error) {
		r.running = false
		r.err = err
		if err != nil {
			r.retry = time.Now().Add(retryDelay)
		} else {
			r.size = size
		}

		v.sendOffer(r.asker)
		r.asker = 0
		signal(v.wake)
	})
}

// offer describes this replica's disk space.
func (v *volume) offer() replica.SpaceOffer {
	r := &v.reservation
	offer := replica.SpaceOffer{Reserved: r.size, Limit: r.size}
	if time.Now().After(r.retry) {
		room := max(0, v.room())
		overhead := room / 32 // for the checksums, and for what others write meanwhile
		offer.Limit = max(r.size, wholeMiB(v.files.image.allocated()+room-overhead))
	}
	return offer
}

func (v *volume) sendOffer(to uint64) {
	v.send(&replica.Message{To: to, SpaceOffer: new(v.offer())})
}

// deliver handles a peer's message to the open replica.
func (v *volume) deliver(m *replica.Message) {
	r := &v.reservation
	switch {
	case r.starved || m.To != v.identity.Replica:
	case m.SpaceRequest != nil:
		if size := m.SpaceRequest.Size; size <= min(v.offer().Limit, store.SizeMax) {
			r.asker = m.From
			v.reserve(size)
		}
		v.sendOffer(m.From)
	case m.SpaceOffer != nil:
		if l := v.links[m.From]; l != nil {
			l.offer = *m.SpaceOffer
			l.offered = time.Now()
			signal(v.wake)
		}
	default:
		if m.Reply != nil { // a copy writes to the image long before it sets the replica's size
			r.needed = max(r.needed, min(m.Reply.State.Size, store.SizeMax))
		}
		v.replica.Receive(m)
	}
}

// growth is a leader's attempt to enlarge the device.
type growth struct {
	target    int64 // the size that the members were last asked to reserve
	asked     time.Time
	shortCell uint64 // the cell whose disk prevents it, or 0
}

// need describes how large a device should become, in bytes.
type need struct {
	least, wanted int64
	isUrgent      bool // a majority is enough, even if that costs another replica its reservation
}

func exactly(size int64) need {
	return need{least: wholeMiB(size), wanted: wholeMiB(size), isUrgent: true}
}

// nextStep returns the need of a device without a quota.
func nextStep(size, available int64) need {
	if available >= max(freeMin, size/4) {
		return need{}
	}
	return need{
		least:    min(size+stepMin, store.SizeMax),
		wanted:   min(wholeMiB(size+max(sizeFirst, size/2)), store.SizeMax),
		isUrgent: available < freeUrgent,
	}
}

// memberSpace is a member and its offer, which is zero if it is down.
type memberSpace struct {
	store.Member
	replica.SpaceOffer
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
func planGrowth(size int64, n need, members []memberSpace) (target int64, shortCell uint64) {
	ofMajority := bottleneck(members, limitOf)
	tightest := ofMajority
	for _, m := range members {
		keepsUp := m.Limit >= size
		if keepsUp && m.Limit < tightest.Limit {
			tightest = m
		}
	}

	if tightest.Limit < n.least && n.isUrgent {
		tightest = ofMajority
	}
	if tightest.Limit < n.least {
		return 0, tightest.Cell
	}

	return min(n.wanted, wholeMiB(tightest.Limit)), 0
}

// grow takes the next step towards a larger device. The device grows only into space that the owner and a majority have
// reserved, because a committed write must never find their disks full.
func (v *volume) grow(n need, status *replica.Status) {
	g := &v.growth
	if n.least <= status.State.Size || !status.Leading {
		*g = growth{}
		return
	}

	members, isComplete := v.collectOffers(status)
	var target int64
	if isComplete {
		target, g.shortCell = planGrowth(status.State.Size, n, members)
	}

	v.reserve(target)
	if target > g.target || time.Since(g.asked) >= askInterval {
		g.target = target
		g.asked = time.Now()
		for _, m := range members {
			v.send(&replica.Message{To: m.Replica, SpaceRequest: &replica.SpaceRequest{Size: target}})
		}
	}

	if size := min(target, wholeMiB(bottleneck(members, reservedOf).Reserved)); size >= n.least {
		v.replica.Grow(size)
	}
}

// collectOffers returns all members, and whether each one that is up has answered.
func (v *volume) collectOffers(status *replica.Status) (members []memberSpace, isComplete bool) {
	isComplete = true
	for i, member := range status.State.Members {
		m := memberSpace{Member: member, isOwner: member.Replica == v.identity.Replica}
		switch l := v.links[member.Replica]; {
		case m.isOwner:
			m.SpaceOffer = v.offer()
		case l != nil && time.Since(l.offered) < offerLifetime:
			m.SpaceOffer = l.offer
		case status.Progress[i].Responding:
			isComplete = false
		}
		members = append(members, m)
	}

	return members, isComplete
}

// retiredInfix comes between the name of the group and a time in the name of a replica that was set aside.
const retiredInfix = ".retired-"

// retiredSpace is the disk space of a volume's retired replicas. It is polled, because an operator deletes them by hand.
type retiredSpace struct {
	mib         atomic.Uint32
	isMeasuring atomic.Bool
	due         time.Time
}

// current returns the last measurement in MiB, and starts another if that is old. It does not wait for the disk.
func (s *retiredSpace) current(directory string) uint32 {
	const interval = 10 * time.Second
	if time.Now().Before(s.due) || s.isMeasuring.Load() {
		return s.mib.Load()
	}

	s.due = time.Now().Add(interval)
	s.isMeasuring.Store(true)
	go func() {
		s.mib.Store(uint32(diskbudget.Allocated(directory+retiredInfix+"*/*") >> 20))
		s.isMeasuring.Store(false)
	}()

	return s.mib.Load()
}
