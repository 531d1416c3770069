package sim

import (
	"fmt"
	"slices"
	"time"

	"colloid.net/internal/workload"
	clusternetwork "colloid.net/meshd/network"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/runstate"
)

// hostPorts returns the instance's published ports.
func (i *instance) hostPorts() (ports []uint16) {
	if i.runs == nil {
		return nil
	}

	for _, port := range i.runs.Ports {
		if port.Host != 0 {
			ports = append(ports, port.Host)
		}
	}

	return ports
}

// lacksEnvironment reports whether runnerd needs the environment again to restart the instance.
func (i *instance) lacksEnvironment() bool {
	return i.runs != nil && i.runs.EnvironmentDigest != [32]byte{} && !i.handed
}

// holds reports whether the program has its ports open.
func (i *instance) holds() bool {
	return i.state == runstate.Ready || i.state == runstate.Unready || i.state == runstate.Stopping
}

// uses reports whether the instance mounts the volumes of a group.
func (i *instance) uses(group string) bool {
	return len(i.runs.Volumes) > 0 && i.runs.VolumeGroup(i.key, i.id.Slot) == group
}

// portHolder returns another instance that uses one of this instance's ports, or nil.
func (h *host) portHolder(i *instance) *instance {
	for _, other := range h.sorted() {
		if other != i && other.holds() && h.portsCollide(i.runs, other.runs) {
			return other
		}
	}
	return nil
}

// publish takes the ports that every cell publishes. Like runnerd, it tells meshd when it begins to hold them.
func (h *host) publish(p clusternetwork.Publication) {
	isChanged := p.HasNetwork != h.published.HasNetwork
	h.published = p
	if isChanged {
		h.node.world.After(time.Millisecond, func() {
			if h.node.cell != nil && !h.away {
				h.greet()
			}
		})
	}
}

func (h *host) portFlags() uint32 {
	if h.published.HasNetwork {
		return schema.FlagClusterPorts
	}
	return 0
}

// portsCollide reports whether instances of two specs would both hold a port on this host.
func (h *host) portsCollide(a, b *workload.Spec) bool {
	isHeld := func(s *workload.Spec, p workload.Port) bool {
		return p.Host != 0 && (!h.published.HasNetwork || !s.IsOnEveryCell(p))
	}
	for _, p := range a.Ports {
		for _, q := range b.Ports {
			isSame := p.Host == q.Host && p.Protocol == q.Protocol
			if isSame && isHeld(a, p) && isHeld(b, q) {
				return true
			}
		}
	}

	return false
}

// refusal returns the reason host policy denies another instance, or "". Like runnerd, it counts stopping instances.
func (h *host) refusal(spec *workload.Spec) string {
	if h.Deny != nil {
		if reason := h.Deny(spec); reason != "" {
			return reason
		}
	}

	count, cpuMillis, memory := uint32(1), spec.Reserved().CPUMillicores, spec.Reserved().MemoryMiB
	for _, i := range h.instances {
		count++
		cpuMillis += i.runs.Reserved().CPUMillicores
		memory += i.runs.Reserved().MemoryMiB
	}

	limit := h.node.machine.capacity()
	switch {
	case count > limit.InstancesMax:
		return fmt.Sprintf("all %d instances are in use", limit.InstancesMax)
	case spec.Reserved().CPUMillicores > 0 && cpuMillis > limit.CPUMillicores:
		return fmt.Sprintf("instances need %d millicores, but the limit is %d", cpuMillis, limit.CPUMillicores)
	case spec.Reserved().MemoryMiB > 0 && memory > limit.MemoryMiB:
		return fmt.Sprintf("instances need %d MiB, but the limit is %d", memory, limit.MemoryMiB)
	}

	return ""
}

// later calls a function after a delay, unless the instance has been removed or has changed state.
func (h *host) later(i *instance, d time.Duration, state runstate.State, do func()) {
	run, restarts := h.run, i.restarts
	h.node.world.After(d, func() {
		isUnchanged := i.state == state && i.restarts == restarts
		if h.run == run && h.instances[i.id] == i && isUnchanged {
			do()
		}
	})
}

// backoffMax limits the restart backoff, which grows by a factor of 2.5.
const backoffMax = time.Minute

// attempt starts the process. pause is the backoff that follows its exit.
func (h *host) attempt(i *instance, pause time.Duration) {
	image := i.runs.Image
	if isProgram(image, imageHangs) {
		return
	}

	delay := h.StartDelay + h.fetchTime(i.runs)
	if isProgram(image, imageSlow) {
		delay += slowStart
	} else if isProgram(image, imageWarms) {
		delay += warmStart
	}

	h.later(i, delay, runstate.Starting, func() {
		if !h.canLaunch() {
			h.ended(i, runstate.ExitUnknown, pause)
			return
		}

		holder := h.portHolder(i)
		if holder != nil {
			h.node.world.Tracef("n%d: %s cannot open its port because %s is using it", h.node.Index, i.key, holder.key)
		}
		exitsAtOnce := isProgram(image, imageCrashes) || h.Crashes[i.key] || i.lacksDependency()
		if holder != nil || h.Broken || exitsAtOnce {
			h.ended(i, 1, pause)
			return
		}

		if slices.Contains(i.routePorts, h.ClosedPort) {
			h.later(i, time.Second, runstate.Starting, func() { h.attempt(i, pause) })
			return
		}

		i.state = runstate.Ready
		h.report(i)

		switch {
		case isProgram(image, imageNeeds):
			h.watchDependencies(i)
		case isProgram(image, imageFades):
			h.later(i, fadesAfter, runstate.Ready, func() { h.ended(i, 1, pause) })
		case isProgram(image, imageQuits):
			h.later(i, quitsAfter, runstate.Ready, func() { h.ended(i, 0, pause) })
		case isProgram(image, imageBatch):
			h.later(i, batchTime, runstate.Ready, func() { h.ended(i, 0, pause) })
		}
	})
}

// ended applies the restart policy to a process that has exited. Like runnerd, it counts the restart before the backoff.
func (h *host) ended(i *instance, code int32, pause time.Duration) {
	if code != 0 && h.Failed != nil {
		h.Failed(i.key, i.id.Digest)
	}

	i.exitCode = code
	completed := code == 0 && i.runs.Restart == workload.RestartOnFailure
	isInterrupted := code == runstate.ExitUnknown && !i.runs.Job && h.canLaunch()
	if code > 0 && (i.runs.RestartLimit > 0 || i.runsOnce) {
		i.failures++
	}

	halts := code == workload.ExitFilledDisk || i.failures > i.runs.RestartLimit
	runsOnce := i.runs.Restart == workload.RestartNever && !isInterrupted
	if halts || completed || runsOnce {
		i.state = runstate.Exited
		h.report(i)
		return
	}

	i.state = runstate.Backoff
	i.restarts++
	h.report(i)

	h.later(i, pause, runstate.Backoff, func() {
		if i.lacksEnvironment() {
			return
		}

		i.state = runstate.Starting
		h.report(i)
		h.attempt(i, min(pause*5/2, backoffMax))
	})
}

// hand resends the environment of an existing instance.
func (h *host) hand(i *instance, environment *workload.Environment) {
	if environment == nil || !i.lacksEnvironment() {
		return
	}
	i.handed = true
	if i.state == runstate.Backoff {
		i.state = runstate.Starting
		h.attempt(i, time.Second)
	}
}

// forget discards the environments, which runnerd keeps only in memory.
func (h *host) forget() {
	for _, i := range h.instances {
		i.handed = false
	}
}
