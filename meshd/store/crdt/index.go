package crdt

// index is an ordered linear-probing hash table. The top bits of the hash select the home slot, and entries are sorted
// by (hash, name), as Merkle leaves, Walk and snapshots require. Runs at the end spill into spare slots instead of
// wrapping.
type index struct {
	slots []slot // the last one is always empty
	bits  uint
	count int
}

// slot holds the top half of the key hash and where the register is; reference 0 is an empty slot.
type slot struct {
	tag       uint32
	reference reference
}

const (
	indexBitsMin = 6
	indexBitsMax = 31
	indexSlack   = 16
)

func (x *index) initialise(count int) {
	x.bits = indexBitsMin
	for x.bits < indexBitsMax && full(count, x.bits) {
		x.bits++
	}
	x.slots = make([]slot, 1<<x.bits+indexSlack)
	x.count = 0
}

// full keeps the load at 85 %: an unsuccessful search then looks at four slots on average.
func full(count int, bits uint) bool { return count > 1<<bits*85/100 }

func (x *index) home(tag uint32) int { return int(tag >> (32 - x.bits)) }

func tagOf(hash uint64) uint32 { return uint32(hash >> 32) }

// seek returns the first position from tag's home slot that is empty or has a tag of at least tag. Smaller tags form a
// contiguous prefix of that range, so it can use exponential search. This matters when keys arrive in hash order, which
// creates long runs.
func (x *index) seek(tag uint32) int {
	low := x.home(tag)
	if !x.before(low, tag) {
		return low
	}

	step := 1
	for x.before(low+step, tag) {
		low += step
		step *= 2
	}

	// The result is above low and at most low+step. Bisect that range.
	high := low + step
	for high-low > 1 {
		middle := int(uint(low+high) >> 1)
		if x.before(middle, tag) {
			low = middle
		} else {
			high = middle
		}
	}

	return high
}

func (x *index) before(i int, tag uint32) bool {
	return i < len(x.slots) && x.slots[i].reference != 0 && x.slots[i].tag < tag
}

// insert puts an entry at position i as found by a search, moving its successors.
func (x *index) insert(i int, tag uint32, ref reference) {
	end := i
	for x.slots[end].reference != 0 {
		end++
	}

	if end == len(x.slots)-1 {
		// The last slot must stay empty, because it ends every search.
		x.slots = append(x.slots, make([]slot, 2*indexSlack)...)
	}

	copy(x.slots[i+1:end+1], x.slots[i:end])
	x.slots[i] = slot{tag, ref}
	x.count++
	if full(x.count, x.bits) && x.bits < indexBitsMax {
		x.grow()
	}
}

// grow doubles the table. The entries are sorted, so each goes to its home slot or else right after its predecessor.
func (x *index) grow() {
	old := x.slots
	x.bits++
	x.slots = make([]slot, 1<<x.bits+indexSlack)
	next := 0

	for _, s := range old {
		if s.reference == 0 {
			continue
		}

		next = max(next, x.home(s.tag))
		if next >= len(x.slots)-1 {
			// The last slot must stay empty.
			x.slots = append(x.slots, make([]slot, next-len(x.slots)+2+indexSlack)...)
		}

		x.slots[next] = s
		next++
	}
}

// remove empties position i and closes the gap.
func (x *index) remove(i int) {
	end := i + 1
	// Only entries that lie beyond their home slot may move back.
	for x.slots[end].reference != 0 && x.home(x.slots[end].tag) < end {
		end++
	}
	copy(x.slots[i:end-1], x.slots[i+1:end])
	x.slots[end-1] = slot{}
	x.count--
}
