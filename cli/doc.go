// Package cli implements the colloid command. It validates the operator's input, sends requests to the local meshd over
// its Unix socket and prints the replies. It holds no cluster state.
//
// This package assembles the command tree. Each group of commands is a subpackage, built on packages client, output
// and exit.
//
// # Output
//
// Results go to standard output and diagnostics to standard error. An error is one line that starts with "colloid:" and
// includes the remedy. The documents of -o json are the public API: each command declares its types, from which
// docs/reference/json.md is generated. Exit statuses are part of the interface too; see `colloid help exit-codes`.
//
// # Writes
//
// Every write is a compare-and-swap against the digest of the values that the command read, so it never overwrites an
// unseen change. Files are validated completely before the first write, and unchanged workloads are not written.
package cli
