// Package cell implements a cluster member as a pure state machine. It combines the store, gossip, anti-entropy,
// failure detection, placement and reconciliation, and uses no sockets, files or clocks. The daemon, the simulator and
// the fuzzer all drive the same code.
//
// Inputs are method calls that carry the current time, all from one goroutine. Outputs go to the interfaces in
// interfaces.go, which must not call back into the cell.
//
// # Terms
//
//   - The phase is Booting, Active or Leaving. A cell is Booting until its state is authoritative. Until then it stops
//     nothing, starts only the workloads in its snapshot and rejects writes.
//   - A view is the decoded form of a group of keys. Views derive from the store alone, so equal stores produce equal
//     plans.
//   - A change is a modified register. Changes are queued during an input and processed at its end: views are updated
//     first, then the changes are gossiped.
//   - A pending peer holds the cluster key but has no contact record yet.
//   - A ticket identifies a Storage call until Stored reports its completion.
//
// # Limits
//
// Every table that external input can fill is bounded; see [Cell.Occupancies]. Config.KeysMax bounds the store.
package cell
