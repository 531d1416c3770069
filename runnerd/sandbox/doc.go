// Package sandbox isolates containers and Wasm workers, without an external runtime or cgo.
//
//	shim ──clone──▶ stage = init, PID 1 in new namespaces ──fork──▶ workload
//
// A Config describes the sandbox. The shim, as root, opens its mounts as detached descriptors (Host), so the stage
// needs no access to host paths. The stage assembles them and pivots to the new root (Enter). It then either executes
// the workload or stays as its init, which reaps zombies, forwards signals, reports the exit status and serves Exec
// requests.
//
// Every sandbox has a user namespace with its own 65,536 IDs, no_new_privs, a seccomp filter, private mounts, a masked
// /proc, a minimal /dev and no stray descriptors. No spec or policy can disable these.
//
// The limits are FilesMax, FileSizeMax, MountsMax and ExecsMax. Linux 5.19 or newer is required.
package sandbox
