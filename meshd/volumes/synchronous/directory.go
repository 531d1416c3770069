package synchronous

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/mesh/wire"
)

// A live directory is a path of one host on which mountd mounts a volume. Only that host's root decides that, and mountd keeps
// the directory safe by itself. meshd learns only which groups have one, so that it can keep them mounted and raise alarms.

// directoryProblemMax lets a blockpb.Directory fit in a value.
const directoryProblemMax = 400

// addAttachedGroups adds the groups that have a live directory on this cell, and may have nothing else.
func (c *Driver) addAttachedGroups() {
	for name := range c.blockd.GetDirectories().GetGroups() {
		if workload.ValidVolumeGroup(name) {
			c.group(name)
		}
	}
}

// isAttachedHere reports whether mountd has just listed a live directory of the group.
func (g *group) isAttachedHere() bool {
	_, exists := g.blockd.GetDirectories().GetGroups()[g.name]
	return exists
}

func (g *group) setDirectory(cell wire.CellID, value []byte, exists bool) {
	directory := &blockpb.Directory{}
	if !exists || proto.Unmarshal(value, directory) != nil {
		delete(g.directories, cell)
		return
	}
	g.directories[cell] = directory
}

// publishDirectory updates this cell's key. The key stays while mountd or blockd restarts, or a stopped project would lose its mount.
func (g *group) publishDirectory() {
	if g.blockd.GetDirectories() == nil || (!g.isAttachedHere() && g.directories[g.self] == nil) {
		return
	}

	var value []byte
	if g.isAttachedHere() {
		unguarded := g.blockd.Directories.Groups[g.name]
		problem := cmp.Or(unguarded, g.local.GetDirectoryProblem())
		problem = strings.ToValidUTF8(problem[:min(len(problem), directoryProblemMax)], "")
		value = encode(&blockpb.Directory{Attached: true, Problem: problem, Unguarded: unguarded != ""})
	}

	key := keyOf(g.name, "dir", uint64(g.self))
	if old, _ := g.host.Value(key); !bytes.Equal(old, value) {
		g.host.Publish(key, value)
	}
}

// HasDirectory implements volumes.Volume.
func (g *group) HasDirectory(cell wire.CellID) bool {
	return g.directories[cell] != nil && !g.departed(cell)
}

// attachedCells returns the cells with a live directory of the group, in ascending order.
func (g *group) attachedCells() []wire.CellID {
	if len(g.directories) == 0 {
		return nil
	}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(g.directories)), g.departed)
}

// isHeld reports whether a restore holds the group's workloads, and so may replace its data at any moment.
func (g *group) isHeld() bool {
	if g.demand != nil {
		return g.demand.IsHeld
	}
	return g.volumes.Declared(g.name).IsHeld
}

// snapshotSeconds returns the interval of the snapshots that an owner takes, or 0. A live directory can change a stopped volume.
func (g *group) snapshotSeconds(owner wire.CellID) uint32 {
	if g.demand != nil {
		return g.demand.EverySeconds
	}
	if !g.HasDirectory(owner) {
		return 0
	}

	// Without a workload, no snapshot would ever expire.
	stopped := g.volumes.Declared(g.name)
	if len(stopped.Keys) == 0 {
		return 0
	}
	return cmp.Or(stopped.EverySeconds, workload.SyncEveryDefault)
}

// homes returns the cells to which an unused volume should return, because they have its live directory. That move stops nothing,
// and a rebalance moves only what runs.
func (l *leader) homes() []wire.CellID {
	if l.HasDirectory(l.self) || l.borrowers > 0 || l.isHeld() {
		return nil
	}

	// The volume would have to leave such a cell again.
	return slices.DeleteFunc(l.attachedCells(), func(cell wire.CellID) bool {
		status := l.reports[cell].GetStatus()
		isFailing := isSick(status) || status.GetProblem() != ""
		return !l.usable(cell) || !l.hasRoom(cell) || isFailing
	})
}

// describeDirectories adds the live directories to a volume's status, and raises their alarms.
func (r reporter) describeDirectories(v *api.VolumeStatus) {
	for _, cell := range r.attachedCells() {
		v.AttachedTo = append(v.AttachedTo, cell.String())
		if alarm, exists := r.directoryAlarm(cell); exists {
			r.raise(alarm.ForCell(cell))
		}
	}
}

func (r reporter) directoryAlarm(cell wire.CellID) (_ api.Alarm, exists bool) {
	const detach = "To do without the directory, run `colloid volumes detach --no-data` on that host."
	directory := r.directories[cell]
	owner, _ := r.owner()
	locked := fmt.Sprintf("its directory on %v is locked, because ", cell)

	switch {
	case !r.alive(cell) || r.host.Self().Booting:
		return api.Alarm{}, false
	case directory.Unguarded:
		return api.AlarmDirectoryUnguarded.Critical(fmt.Sprintf("its directory on %v may look empty: %s", cell, directory.Problem),
			"If you have moved the project, run `colloid volumes attach` in its new directory. "+detach), true
	case !r.Exists():
		return api.AlarmDirectoryLocked.Warning(locked+"the volume does not exist", "Restore the project. "+detach), true
	case owner != 0 && owner != cell:
		return api.AlarmDirectoryLocked.Warning(fmt.Sprintf("%sthe volume is on %v", locked, owner),
			"Programs that use the directory fail. The project returns ten minutes after that host is back, unless it is drained. "+
				"To bring the project back now, run `colloid cluster rebalance`."), true
	case directory.Problem != "":
		return api.AlarmDirectoryLocked.Warning(locked+directory.Problem, "Fix that cause on the host. "+detach), true
	}
	return api.Alarm{}, false
}
