package sim

import (
	"colloid.net/meshd/clock"
	"colloid.net/meshd/workloads/blobs"
)

// bodyDisk implements blobs.Disk.
type bodyDisk struct{ *disk }

func (d bodyDisk) Save(id blobs.ID, sealed []byte, done func(error)) {
	d.sync(func() { d.bodies[id] = sealed }, func(now clock.Instant, err error) {
		d.node.cell.Do(now, func() { done(err) })
	})
}

func (d bodyDisk) Remove(id blobs.ID) {
	d.node.checkRemoval(id)
	delete(d.bodies, id)
}

// Bodies returns the number of workload bodies on the node's disk.
func (n *Node) Bodies() int { return len(n.disk.bodies) }
