package placement

import (
	"slices"

	"colloid.net/meshd/store/schema"
)

// unlimited exceeds ReplicasMax replicas of the largest request.
const unlimited = int64(1) << 62

// room is a cell's remaining capacity during a placement pass. The fields are int64 so that sums cannot overflow.
type room struct {
	cpuMillis, memory, disk, instances int64
	ports                              []uint32 // taken, as in state.Resources
}

func (r *room) reset(c *schema.CellCapacity) {
	limit := func(v uint32) int64 {
		if v == 0 {
			return unlimited
		}
		return int64(v)
	}
	r.cpuMillis, r.memory = limit(c.CPUMillicores), limit(c.MemoryMiB)
	r.disk, r.instances = limit(c.DiskMiB), limit(c.InstancesMax)
	r.ports = r.ports[:0]
}

// request is an amount of resources.
type request struct {
	cpuMillis, memory, disk, instances uint32
	ports                              []uint32 // unique, as in state.Resources
}

func requestFor(r schema.Resources) request {
	return request{r.CPUMillicores, r.MemoryMiB, r.DiskMiB, 1, slices.Clip(r.Ports)}
}

// beyond returns the part of r that held does not cover.
func (r *request) beyond(held *request) request {
	extra := request{
		cpuMillis: r.cpuMillis - min(r.cpuMillis, held.cpuMillis), memory: r.memory - min(r.memory, held.memory),
		disk: r.disk - min(r.disk, held.disk), instances: r.instances - min(r.instances, held.instances),
	}
	for _, port := range r.ports {
		if !slices.Contains(held.ports, port) {
			extra.ports = append(extra.ports, port)
		}
	}
	return extra
}

func (r *request) add(q *request) {
	*r = request{r.cpuMillis + q.cpuMillis, r.memory + q.memory, r.disk + q.disk, r.instances + q.instances,
		append(r.ports, q.ports...)}
}

// covers reports whether r asks for at least as much as other, ignoring ports.
func (r *request) covers(other *request) bool {
	return r.cpuMillis >= other.cpuMillis && r.memory >= other.memory && r.disk >= other.disk
}

// lacks returns the first resource that is short, checking ports last.
func (r *room) lacks(q *request) blocker {
	switch {
	case max(r.instances, 0) < int64(q.instances):
		return blockInstances
	case max(r.cpuMillis, 0) < int64(q.cpuMillis):
		return blockCPU
	case max(r.memory, 0) < int64(q.memory):
		return blockMemory
	case max(r.disk, 0) < int64(q.disk):
		return blockDisk
	}
	for _, port := range q.ports {
		if slices.Contains(r.ports, port) {
			return blockPort
		}
	}
	return blockNothing
}

// take subtracts a request from the remaining capacity. The remainder is negative on a cell that shrank below its
// running instances.
func (r *room) take(q *request) {
	r.cpuMillis -= int64(q.cpuMillis)
	r.memory -= int64(q.memory)
	r.disk -= int64(q.disk)
	r.instances -= int64(q.instances)
	r.ports = append(r.ports, q.ports...)
}

// release undoes take.
func (r *room) release(q *request) {
	r.cpuMillis += int64(q.cpuMillis)
	r.memory += int64(q.memory)
	r.disk += int64(q.disk)
	r.instances += int64(q.instances)
	for _, port := range q.ports {
		i := slices.Index(r.ports, port)
		r.ports = slices.Delete(r.ports, i, i+1)
	}
}

func (r room) clone() room {
	r.ports = slices.Clone(r.ports)
	return r
}
