// Package runnerd runs workload instances on one host, on behalf of a meshd that it does not trust.
//
// A Supervisor owns the instances in one state directory. A single goroutine owns its state; launches, stops and probes
// post their results to that goroutine. Each instance has a unique InstanceID and directory. A session is the
// connection to meshd, and a new one replaces the old. Package policy decides which workloads may run, and a shim
// supervises each one.
//
// An instance moves through these phases:
//
//	Start ──▶ launching ──▶ running ──▶ waiting (backoff) ──▶ launching ...
//	  │           │            │   └────▶ exited (restart policy)
//	  ▼           ▼            ▼
//	denied      denied      stopping ──▶ gone
//
// Workloads survive a runnerd crash: the next runnerd adopts them by PID and start time. Phase changes are saved in
// the background, and are not synced, because instances do not survive a reboot. A launch waits for its record, but a stop
// does not. An instance's files and mounts are removed by a clean-up that is repeated until it succeeds.
//
// Three packages work beside that life cycle, and each reaches the supervisor through an interface named Host. Package prefetch
// pulls images before they are needed, access connects operators to instances, and housekeeping decides which images stay.
//
// runnerd keeps at most 1024 instances and 256 denials, and launches at most 10 instances per second, 2 at a time.
// Events are not queued: a changed instance is marked and reported when the ring has space.
package runnerd
