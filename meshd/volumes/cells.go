package volumes

import (
	"cmp"
	"slices"

	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/workloads/placement"
)

// Target returns the cell on which the orchestrator wants a group, or 0. d is nil for an unused volume.
func (c *Controller) Target(d *Demand) wire.CellID {
	if d == nil {
		return 0
	}

	for _, key := range d.Keys {
		if cell := c.workloads.Target(key, d.slot); cell != 0 {
			return cell
		}
	}

	return 0
}

// Destinations returns the cells to which the orchestrator wants to move a group, best first. An unused volume has none.
func (c *Controller) Destinations(d *Demand) []wire.CellID {
	if d == nil {
		return nil
	}
	return c.workloads.Destinations(d.Keys[0], d.slot)
}

// Accepts reports whether a cell has no objection to a group's workloads.
func (c *Controller) Accepts(d *Demand, cell wire.CellID) bool {
	return d == nil || c.workloads.Accepts(d.Keys[0], d.slot, cell)
}

// Candidates returns the cells that could run a group's workloads, best first. An unused volume has none.
func (c *Controller) Candidates(d *Demand) []wire.CellID {
	if d == nil {
		return nil
	}
	return c.workloads.Candidates(d.Keys[0], d.slot)
}

// IsPrepared reports whether a group's instances may stop for a move, because its destination has their images.
func (c *Controller) IsPrepared(d *Demand, destination wire.CellID) bool {
	return d == nil || c.workloads.IsPrepared(d.Keys[0], d.slot, destination)
}

// CanStop reports whether this cell could now stop the instances that use a group.
func (c *Controller) CanStop(d *Demand) bool {
	return d == nil || c.workloads.CanStop(d.Keys[0], d.slot)
}

// HasCrashedOn reports whether one of a group's workloads has recently kept exiting on a cell.
func (c *Controller) HasCrashedOn(d *Demand, cell wire.CellID) bool {
	return d != nil && c.workloads.HasCrashedOn(d.Keys[0], d.slot, cell)
}

// IsReleaseGood reports whether the current release of each project that uses a group is good.
func (c *Controller) IsReleaseGood(d *Demand) bool {
	for _, key := range d.Keys {
		if !c.workloads.IsReleaseGood(key) {
			return false
		}
	}
	return true
}

// Retry ends the backoff of the local instances that use a group.
func (c *Controller) Retry(d *Demand) {
	for _, key := range d.Keys {
		c.workloads.Retry(key)
	}
}

// Search is what a driver knows about the cells that could get a copy of a volume.
type Search struct {
	Kind Kind
	Name string
	// Usable reports whether a cell may receive the volume now.
	Usable func(wire.CellID) bool
	// Distance, if set, ranks the cells by how much a copy there would slow writes down. 0 is best.
	Distance func(wire.CellID) int
	// Failed lists the cells that have failed to take a copy, least recent first.
	Failed []wire.CellID
}

// Penalties of a cell for a copy of a volume, from the least to the most serious.
const (
	penaltySmall       = 1 << iota // its disk has much less space than others
	penaltyNoSuccessor             // no replica but the owner could run the workloads
	penaltyTight                   // its disk may be too small
	penaltyFailed                  // multiplied by its place in Search.Failed
)

// request returns the part of a placement request that owners and replicas share. Near cells are preferred, and then
// the listed ones in their order.
func (c *Controller) request(s Search, preferred []wire.CellID) *placement.Request {
	v := c.drivers[s.Kind].Volume(s.Name)
	storage := func(cell *placement.Cell) placement.Storage {
		if v == nil {
			return placement.StorageFits
		}
		return v.Storage(cell.ID)
	}

	// The store's hash is keyed already.
	request := &placement.Request{Ranking: placement.NewRanking(0, 0, c.host.Store().Hash([]byte(s.Name)))}
	request.Accepts = func(cell *placement.Cell) bool { return s.Usable(cell.ID) && storage(cell).IsPossible() }

	request.Penalty = func(cell *placement.Cell) int {
		penalty := penaltyFailed * (slices.Index(s.Failed, cell.ID) + 1)
		switch storage(cell) {
		case placement.StorageSmall:
			penalty += penaltySmall
		case placement.StorageTight:
			penalty += penaltyTight
		}
		return penalty
	}

	request.Preference = func(cell *placement.Cell) int {
		place := slices.Index(preferred, cell.ID)
		if place < 0 {
			place = len(preferred)
		}
		if s.Distance != nil {
			place += s.Distance(cell.ID) * (len(preferred) + 1)
		}
		return place
	}

	return request
}

// FirstOwner returns the cell that should create a volume, or 0. That is the one which its workloads have reserved,
// unless another candidate suits the volume better. No cell creates an empty volume beside data of the other kind.
func (c *Controller) FirstOwner(s Search) wire.CellID {
	d := c.demands[s.Kind][s.Name]
	if d == nil || c.Exists(s.Kind.other(), s.Name) {
		return 0
	}

	target := c.Target(d)
	choices := c.Candidates(d)
	if target != 0 {
		choices = slices.Insert(choices, 0, target)
	}

	return idOf(c.request(s, choices).Choose(c.cells(choices)))
}

// Spare returns the best cell for one more replica of a volume that this cell owns, or 0. members are the replicas that
// will stay.
func (c *Controller) Spare(s Search, members []wire.CellID) wire.CellID {
	var others []wire.CellID
	for m := range c.host.Members() {
		if !slices.Contains(members, m.ID) && s.Usable(m.ID) {
			others = append(others, m.ID)
		}
	}
	if len(others) == 0 {
		return 0
	}

	candidates := c.Candidates(c.demands[s.Kind][s.Name])
	request := c.request(s, candidates)
	request.Spread = c.spread(members)

	if !c.Rate(members, candidates).hasSuccessor {
		penalty := request.Penalty
		request.Penalty = func(cell *placement.Cell) int {
			if slices.Contains(candidates, cell.ID) {
				return penalty(cell)
			}
			return penalty(cell) + penaltyNoSuccessor
		}
	}

	return idOf(request.Choose(c.cells(others)))
}

// Retain adds cells that have a replica already to members, until there are enough. It prefers the best spread, and
// then the order of holders.
func (c *Controller) Retain(members, holders []wire.CellID, enough int) []wire.CellID {
	request := placement.Request{
		Spread:     c.spread(members),
		Accepts:    func(cell *placement.Cell) bool { return !slices.Contains(members, cell.ID) },
		Preference: func(cell *placement.Cell) int { return slices.Index(holders, cell.ID) },
	}

	cells := c.cells(holders)
	for len(members) < enough {
		best := request.Choose(cells)
		if best == nil {
			break
		}

		members = append(members, best.ID)
		request.Spread.Add(best, 1)
	}

	return members
}

// Rating describes how well a replica set survives the loss of its owner's cell or zone.
type Rating struct {
	hasSuccessor bool // a replica other than the owner can run the workloads
	crowding     int  // pairs of replicas in the same zone
}

// Compare returns a positive number if r is better than other, and a negative one if it is worse.
func (r Rating) Compare(other Rating) int {
	switch {
	case r.hasSuccessor == other.hasSuccessor:
		return cmp.Compare(other.crowding, r.crowding)
	case r.hasSuccessor:
		return 1
	}
	return -1
}

// Rate rates a replica set that this cell owns. candidates are the cells that can run the workloads.
func (c *Controller) Rate(members, candidates []wire.CellID) (r Rating) {
	var spread placement.Spread
	for _, cell := range c.cells(members) {
		if cell.ID != c.host.Self().ID && slices.Contains(candidates, cell.ID) {
			r.hasSuccessor = true
		}

		r.crowding += spread.InZone(cell)
		spread.Add(cell, 1)
	}

	return r
}

func (c *Controller) spread(members []wire.CellID) (spread placement.Spread) {
	for _, cell := range c.cells(members) {
		spread.Add(cell, 1)
	}
	return spread
}

// cells describes cells for placement. A copy of a volume runs nothing, so only their zones matter.
func (c *Controller) cells(ids []wire.CellID) []*placement.Cell {
	cells := make([]*placement.Cell, len(ids))
	for i, id := range ids {
		cells[i] = &placement.Cell{ID: id}
		if m, known := c.host.Member(id); known {
			cells[i].Zone, _ = placement.Label(m.Contact.Labels, placement.LabelZone)
		}
	}
	return cells
}

func idOf(cell *placement.Cell) wire.CellID {
	if cell == nil {
		return 0
	}
	return cell.ID
}

// IsMuchSmaller reports whether a cell with some MiB of free space is a poor choice for a volume that may grow. roomOf returns
// the free MiB of any cell, or 0 if that is unknown or the cell cannot keep the volume.
//
// The measure is the second largest disk, because replicated data cannot use the space of a single large one. Among disks that
// are all roomy, distance and zones matter more than size.
func (c *Controller) IsMuchSmaller(mib int64, roomOf func(wire.CellID) int64) bool {
	const roomyMiB, ratio = 8 << 10, 4
	if mib >= roomyMiB {
		return false
	}

	larger := 0
	for m := range c.host.Members() {
		if m.InService && !m.Closed && roomOf(m.ID) > ratio*mib {
			larger++
		}
	}
	return larger >= 2
}

// DescribeSpace adds to a status the MiB that each cell, by ID, has free for one kind of volume. The lower figure of the two
// kinds counts.
func DescribeSpace(s *api.Status, rooms map[string]uint32) {
	for i := range s.Cells {
		cell := &s.Cells[i]
		mib, isKnown := rooms[cell.ID]
		if isKnown && (cell.VolumeSpaceMiB == nil || mib < *cell.VolumeSpaceMiB) {
			cell.VolumeSpaceMiB = &mib
		}
	}
}
