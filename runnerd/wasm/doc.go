// Package wasm implements the worker process of a Wasm instance. runnerd starts one sandboxed worker per instance,
// through a shim, and passes it Settings.
//
// Prepare validates the module and, in deterministic mode, rewrites it; wazero compiles it. The worker runs invocations
// from meshd one at a time (see package ipc/invoke). Modules can use WASI preview 1 and Colloid's host functions.
//
// Only the holder of worker.executor may run the module or touch its instances. One goroutine reads from meshd,
// queueing up to invoke.InvocationsMax invocations, and another accepts replacement connections.
//
// A module is limited to Settings.MemoryPages, 2^20 elements per table, a 64 MiB binary, a minute to compile, ten
// seconds to initialize, and each invocation's deadline. The worker installs its own seccomp filter before reading the
// module.
package wasm
