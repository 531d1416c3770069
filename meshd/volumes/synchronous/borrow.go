package synchronous

import (
	"cmp"

	"colloid.net/internal/workload"
	"colloid.net/meshd/volumes"
)

// Borrow keeps a volume mounted on its owner until release is called, even if no workload uses it. That lets the volumes
// of stopped workloads and scheduled jobs be backed up and restored.
func (c *Driver) Borrow(name string) (release func()) {
	g := c.groups[name]
	if g == nil {
		return func() {}
	}

	g.borrowers++
	g.wake(0)
	return func() {
		g.borrowers--
		g.wake(0)
	}
}

// isBorrowed reports whether something other than a workload uses the volume on this cell.
func (g *group) isBorrowed() bool { return g.borrowers > 0 || g.HasDirectory(g.self) }

// quota returns the most bytes that the group may take, or 0 if it has no limit.
func (g *group) quota() int64 {
	if g.demand != nil {
		return g.demand.Quota()
	}
	if !g.isBorrowed() && !g.local.GetTidying() {
		return 0 // the volume is not to be mounted, so the device does not grow
	}

	// No running workload uses the volume, but it is mounted for a backup, a restore or a live directory. The device
	// must not outgrow the size= of a workload that will use it again.
	stopped := g.volumes.Declared(g.name)
	if len(stopped.Keys) == 0 {
		return g.local.GetSize() // no workload is left to give a size, so it keeps the present one
	}

	return stopped.Quota()
}

// requestedFactor returns the number of replicas that the workloads ask for, even if they are stopped. It is 0 for an unused volume.
func (g *group) requestedFactor() int {
	switch {
	case g.demand != nil:
		return g.demand.Factor
	case g.volumes.StoppedUser(volumes.Synchronous, g.name) != "":
		return cmp.Or(g.volumes.Declared(g.name).Factor, workload.ReplicationFactorDefault)
	}
	return 0
}
