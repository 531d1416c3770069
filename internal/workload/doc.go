// Package workload defines the workload specification shared by the CLI, meshd and the helpers, its binary encoding in
// the replicated store, and the configuration language.
//
// A Spec describes one workload and is stored under the key "<kind>.<name>", such as "spread.web". The Kind determines
// how replicas are placed; see CheckKey. A Block is a Spec parsed from a file. Each Spec has exactly one encoding, so
// specs can be compared as bytes.
//
// All functions are pure, and the results of Decode and Parse share no memory with their input.
//
// # Limits
//
// An encoded Spec is at most SpecSizeMax bytes; validate.go lists the limits of individual fields. Decode is safe on
// untrusted input and allocates in proportion to its actual size. It preserves unknown TLV records from newer versions,
// but rejects the spec if one is marked critical.
package workload
