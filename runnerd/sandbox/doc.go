// Package sandbox builds the namespaces and mounts of a container or Wasm worker, without cgo or an external runtime.
//
//	shim ──clone──▶ monitor ──fork──▶ the workload, PID 1 of a nested PID namespace
//
// A Config describes the sandbox. The shim, as root, opens a Host: detached mounts that are passed on as descriptors,
// so that the sandbox needs no access to host paths. The future workload process assembles them (Enter) and executes
// the program (Become). The Monitor forwards signals, reports the exit status and starts further processes (Exec).
// Wasm workers have no monitor.
//
// Regardless of spec and policy, every sandbox has its own user namespace, no_new_privs, the filter of package
// seccomp, private mounts, a partly masked /proc and a minimal /dev. It needs mount_setattr (Linux 5.12).
package sandbox
