package runnerd

import (
	"cmp"
	"fmt"
	"log/slog"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/runnerd/cgroup"
	"colloid.net/runnerd/policy"
	"colloid.net/runnerd/procfs"
)

// limitShown is how long status says that a running instance has hit a limit.
const limitShown = 10 * time.Minute

// limitHit is the latest limit that a running instance has hit.
type limitHit struct {
	text string
	at   time.Duration // since boot
}

// noteLimit reports that a running instance has hit a limit. The text becomes an event and appears in status. It should
// name the remedy, and stay the same for repeated hits, because each change is sent to all cells.
func (i *instance) noteLimit(text string) {
	if text != i.limitHit.text {
		slog.Warn("instance hit a limit", "instance", i.id, "workload", i.key, "limit", text)
		i.dirty = true
	}
	i.limitHit = limitHit{text, procfs.BootTime()}
}

// limitTotal limits all instances together, so that the system and the daemons keep some memory and process IDs.
func (s *Supervisor) limitTotal() {
	groups := s.options.Groups
	before, wasEnforced := s.total, s.totalErr == nil
	s.total = cgroup.Total{
		MemoryMiB: s.policy.MemoryCapacity(min(procfs.MemoryMiB(), groups.OuterMemoryMiB())),
		PIDs:      procfs.TasksMax() / 4 * 3,
	}

	s.totalErr = groups.SetTotal(s.total)
	if s.total != before || wasEnforced != (s.totalErr == nil) {
		s.relist()
	}
}

// findLimitHits finds the limits that running instances have hit since the last check.
func (s *Supervisor) findLimitHits() {
	s.limitTotal() // memory can be added to a running host
	for _, i := range s.instances {
		if i.limitHit.text != "" && procfs.BootTime()-i.limitHit.at > limitShown {
			i.limitHit = limitHit{}
			i.dirty = true
		}
		if i.phase != phaseRunning || i.group == "" || s.options.Groups == nil {
			continue
		}

		// The kernel prefers a large process of production to a rehearsal's smaller one, whatever oomScore says.
		if i.spec.IsRehearsal && i.spec.MemoryMiB == 0 {
			s.options.Groups.LimitToSpare(i.group)
		}

		hits := s.options.Groups.Path(i.group).Hits()
		switch {
		case hits.OOMKills > i.hits.OOMKills:
			i.noteLimit("a process was killed by the kernel: " + i.memoryShortage(hits))
			i.dirty = true // the count has changed, even if the text has not
		case hits.Forks > i.hits.Forks:
			i.noteLimit(i.processShortage(hits))
		}

		i.hits = hits
	}
}

// explainExit ends the counting for a run, and returns its exit reason with the limit that caused it, if any.
func (i *instance) explainExit(hits cgroup.Hits, code int, reason string) string {
	i.oomKills += hits.OOMKills
	i.hits = cgroup.Hits{}
	i.limitHit = limitHit{}
	switch {
	case hits.OOMKills > 0:
		return fmt.Sprintf("killed by the kernel: %s (%s)", i.memoryShortage(hits), reason)
	case hits.Forks > 0 && code != 0: // a workload that succeeded has coped with the failed forks
		return reason + ", and " + i.processShortage(hits)
	}

	return reason
}

func (i *instance) memoryShortage(hits cgroup.Hits) string {
	switch {
	case i.spec.IsRehearsal && i.spec.MemoryMiB == 0:
		return "it needed more memory than the other workloads leave"
	case hits.OwnMemory && i.spec.Runtime == workload.RuntimeWasm: // a module always has a limit
		return fmt.Sprintf("it needed more than its memory limit of %d MiB", policy.WasmMemoryMiB(i.spec))
	case hits.OwnMemory:
		return fmt.Sprintf("it needed more than its memory limit of %d MiB", i.spec.MemoryMiB)
	case i.spec.MemoryMiB == 0:
		return "the host ran out of memory for workloads; set mem to reserve some"
	}

	return "the host ran out of memory for workloads"
}

func (i *instance) processShortage(hits cgroup.Hits) string {
	if !hits.OwnPIDs {
		return "the host ran out of process IDs for workloads; raise kernel.pid_max"
	}
	return fmt.Sprintf("it reached its limit of %d processes and threads; raise pids", cmp.Or(i.spec.PidsMax, cgroup.PIDsDefault))
}

// oomScore returns a workload's oom_score_adj. The kernel kills the process with the highest sum of this score and its
// share of the memory in thousandths (proc_pid_oom_score_adj(5)).
//
// Every workload scores about 900, less the share of the memory that it has reserved. The kernel thus picks the one that is
// furthest above its reservation, and a token reservation protects nothing. A lower priority scores higher. The result is
// positive, so no workload outranks the host's own services.
func oomScore(spec *workload.Spec, totalMiB uint32) int {
	const unreserved, prioritySign, highest = 900, 50, 1000
	if spec.IsRehearsal {
		return highest
	}

	advantage := prioritySign*cmp.Compare(spec.Priority, 0) + int(spec.Priority)/3
	share := uint64(spec.Reserved().MemoryMiB) * 1000 / uint64(max(totalMiB, 1))
	return max(unreserved-advantage-int(share), 1)
}
