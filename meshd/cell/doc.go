// Package cell implements one cluster member as a pure state machine. It combines the replicated store, gossip,
// anti-entropy and failure detection, and runs the controllers. Package transport carries its messages, and package
// lifecycle decides which cluster it is in. The daemon, the simulator and the fuzzers drive the same code.
//
// Inputs are method calls that carry the current time, all from one goroutine. Outputs go to the interfaces in Config,
// which must not call back into the cell.
//
// # Terms
//
//   - A view is the decoded form of a group of keys. Views derive from the store alone (views.go).
//   - A change is a modified register. Changes are queued during an input and processed at its end (merge.go).
//   - A ticket identifies one Storage call until Stored reports its completion.
//
// Remote records enter the store through merge.go, and local writes through write.go. Every table that external input
// can fill is bounded; see Cell.Occupancies and Config.KeysMax.
package cell
