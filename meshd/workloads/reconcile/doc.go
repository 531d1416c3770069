// Package reconcile compares a cell's planned replicas with its instances and decides what to start and stop.
//
// The rules, strongest first:
//
//   - A fenced instance stops immediately.
//   - Until the state is authoritative, nothing else stops; only empty slots are started.
//   - A frozen workload is neither updated nor scaled. Lost replicas are replaced, and duplicate stateful slots stop.
//   - An edit or deletion stops nothing until it has settled, so that a concurrent edit can surface as a conflict.
//   - An instance with the desired digest is adopted in any state. Restarting it is the helper's job.
//   - An instance that the plan does not want keeps serving until enough others serve, with no timeout, unless a
//     workload of higher priority needs its resources.
//   - Updates and stateful moves proceed in rank order within max_unavailable. The new instance starts first unless
//     host ports, volumes or capacity prevent it. Otherwise the old one stops only once the helper has admitted and
//     fetched its successor.
//   - A failed rollout replaces no serving instance.
//   - A serving instance is announced as draining for Linger before it stops, if others can take its traffic.
//   - A failover candidate prefetches the workload's image.
//
// Actions are level-triggered: each is repeated every RepeatInterval until the helper's report reflects it.
// A Reconciler does no I/O and belongs to one goroutine.
package reconcile
