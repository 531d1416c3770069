// Package crdt implements the replicated store: a map from key names to multi-value registers.
//
// A register holds a key's entries, each a dot and a value, and its context, the highest sequence seen from each actor.
// Multiple entries are concurrent writes. Keys of category schema.Status are max-registers and hold one entry.
//
// The stability vector records, per actor, the sequence up to which all writes are reflected in the store. It
// determines which tombstones can be freed and which incoming writes are stale.
//
// # Signed registers
//
// Every entry of a peer carries the signature of its writer. In a signed register, the proof also has a rank.
// Any member can forge a context or a stability vector, so neither applies to a signed register. It holds one entry,
// which only a verified entry of higher rank replaces. A deletion is a signed tombstone, and only [Store.Prune] frees
// it. Rejecting an entry leaves no trace, so it cannot keep an authentic entry from arriving later.
//
// # Memory
//
// Registers are stored in pointer-free slabs and indexed by an open-addressing table sorted by key hash. A typical key
// costs about 150 bytes, the garbage collector has nothing to scan, and the keys of a Merkle leaf are adjacent. Merging
// into an existing key does not allocate.
//
// # Limits
//
// A register has at most 65,535 entries and context actors. [Options] limits keys and memory. Beyond that the store
// rejects merges and reports Degraded; it never truncates or silently resolves anything (SAFE-4).
package crdt
