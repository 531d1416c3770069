package snapshot

import (
	"slices"
	"strconv"

	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/volumes"
	"colloid.net/meshd/workloads/placement"
)

// hostName takes the place of the group in the key under which a cell publishes its room for snapshots, as a decimal
// number of MiB. It is not a valid name of a group.
const hostName = "host"

// HelperRoom records how many MiB the disk's budget leaves for snapshots, or nil if volumed cannot tell.
func (c *Driver) HelperRoom(mib *uint32) {
	c.room = mib
	c.ClusterChanged()
}

// publishRoom publishes this cell's room for as long as the cluster has snapshot volumes.
func (c *Driver) publishRoom() {
	isInUse := func(g *group) bool { return g.demand != nil || len(g.reports) > 0 }
	isNeeded := c.room != nil && slices.ContainsFunc(c.groups, isInUse)
	published, isPublished := c.rooms[c.self]

	switch {
	case !c.listed || c.host.Self().Booting:
	case isNeeded && (!isPublished || published != uint64(*c.room)<<20):
		c.host.Publish(reportKey(hostName, c.self), strconv.AppendUint(nil, uint64(*c.room), 10))
	case !isNeeded && isPublished:
		c.host.Publish(reportKey(hostName, c.self), nil)
	}
}

func (c *Driver) roomChanged(cell wire.CellID) {
	value, _ := c.host.Value(reportKey(hostName, cell))
	mib, err := strconv.ParseUint(string(value), 10, 32)
	if err != nil {
		delete(c.rooms, cell)
		return
	}

	c.rooms[cell] = mib << 20
}

// describeSpace adds each cell's free space to a status.
func (c *Driver) describeSpace(s *api.Status) {
	rooms := map[string]uint32{}
	for cell, bytes := range c.rooms {
		rooms[cell.String()] = uint32(bytes >> 20)
	}
	volumes.DescribeSpace(s, rooms)
}

// Distance implements volumes.Volume. No write waits for another cell.
func (volume) Distance(wire.CellID) int { return 0 }

// Storage implements volumes.Volume. A copy can be much smaller than its files, and redundancy must not be given up on
// a guess. So only a disk that has reached its floor is excluded, and one that looks too small comes last.
func (g volume) Storage(cell wire.CellID) placement.Storage {
	room, isKnown := g.rooms[cell]
	if cell == g.self && g.room != nil {
		room, isKnown = uint64(*g.room)<<20, true
	}

	roomMiB := func(other wire.CellID) int64 { return int64(g.rooms[other] >> 20) }
	best := g.best()
	isCopying := g.reportOf(cell).cell != 0 // the copy itself takes from the room
	switch {
	case !isKnown:
		return placement.StorageFits
	case room == 0 && best.UID != 0 && !best.has(cell):
		return placement.StorageFull
	case room == 0, !isCopying && room < g.reportOf(best.Owner).Head.Bytes:
		return placement.StorageTight
	case !isCopying && g.volumes.IsMuchSmaller(int64(room>>20), roomMiB):
		return placement.StorageSmall
	}

	return placement.StorageFits
}
