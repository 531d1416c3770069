package seal

import "colloid.net/meshd/mesh/wire"

// admit adds a table entry for a new sender, evicting the least recently used one if the table is full.
func (o *Opener) admit(id wire.CellID) int32 {
	var at int32
	if len(o.senders) < o.sendersMax {
		at = int32(len(o.senders))
		o.senders = append(o.senders, sender{})
	} else {
		at = o.oldest
		evicted := &o.senders[at]
		o.unlink(at)
		delete(o.index, evicted.id)
		o.rememberFloor(evicted.id, max(evicted.replay.top, evicted.replay.floor))
	}
	counter := o.floors[id].counter
	delete(o.floors, id) // its floorsRing slot is overwritten later
	o.senders[at] = sender{id: id, older: -1, newer: -1}
	o.senders[at].replay = window{top: counter, floor: counter}
	o.index[id] = at
	o.link(at)
	return at
}

// floor is the state kept for an evicted sender.
type floor struct {
	counter uint64 // counters up to this one are rejected
	place   int    // index in floorsRing
}

// rememberFloor records an evicted sender's highest counter, so that its old datagrams cannot be replayed.
func (o *Opener) rememberFloor(id wire.CellID, counter uint64) {
	if known, ok := o.floors[id]; ok {
		known.counter = max(known.counter, counter)
		o.floors[id] = known
		return
	}
	if limit := o.sendersMax * floorsPerSender; len(o.floorsRing) < limit {
		o.floors[id] = floor{counter, len(o.floorsRing)}
		o.floorsRing = append(o.floorsRing, id)
		return
	}
	// A sender that was evicted twice has a newer position; keep that one.
	if last := o.floorsRing[o.floorsNext]; o.floors[last].place == o.floorsNext {
		delete(o.floors, last)
	}
	o.floorsRing[o.floorsNext] = id
	o.floors[id] = floor{counter, o.floorsNext}
	o.floorsNext = (o.floorsNext + 1) % len(o.floorsRing)
}

// touch marks an entry as the most recently used.
func (o *Opener) touch(at int32) {
	if at != o.newest {
		o.unlink(at)
		o.link(at)
	}
}

func (o *Opener) link(at int32) {
	row := &o.senders[at]
	row.older, row.newer = o.newest, -1
	if o.newest >= 0 {
		o.senders[o.newest].newer = at
	} else {
		o.oldest = at
	}
	o.newest = at
}

func (o *Opener) unlink(at int32) {
	row := &o.senders[at]
	if row.older >= 0 {
		o.senders[row.older].newer = row.newer
	} else {
		o.oldest = row.newer
	}
	if row.newer >= 0 {
		o.senders[row.newer].older = row.older
	} else {
		o.newest = row.older
	}
}
