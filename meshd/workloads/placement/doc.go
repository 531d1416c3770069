// Package placement decides which cells run which workloads.
//
// Every cell computes the same [Plan] from the same replicated records, without exchanging messages (EXEC-2). Only the
// arguments and the hash key may influence a plan: not load, time or the order of cells and workloads.
//
// Every existing instance first reserves the resources that it holds. The planner then makes three passes over the
// workloads, each by descending priority and ascending key hash:
//
//  1. A stateful slot with an anchor gets that cell or waits for it.
//  2. Existing instances keep their cell if it can run the desired spec.
//  3. Missing replicas go to the cell with the best rendezvous score that has capacity. Failing that, they go to a
//     cell that is held back or where the workload has failed, and finally to one where they can preempt instances of
//     strictly lower priority. Anchored instances are never preempted.
//
// A join therefore moves nothing, and a death moves only the dead cell's replicas and those they preempt (EXEC-3).
//
// Capacity is counted in requests: CPU, memory, disk, instance slots and host ports. A capacity of zero is unlimited.
//
// A [Planner] belongs to one goroutine and caches rankings between calls. Its inputs must not change until the next
// Compute. A Plan is immutable and holds at most ReplicasMax replicas.
package placement
