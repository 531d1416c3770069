// Package reactor is meshd's event loop. One OS thread owns the UDP socket, a timer and the wakeup descriptors, and
// calls a [Handler], which therefore needs no locks.
//
// There are two drivers with the same behavior: io_uring, and epoll with recvmmsg and sendmmsg for kernels where
// io_uring is disabled or too old. The io_uring driver uses giouring, which reaches into package syscall and so links
// only with -ldflags=-checklinkname=0. The build tag giouring selects it, so that a plain `go build` still works.
//
// Memory that the kernel accesses asynchronously comes from mmap, never from the Go heap or stack. The Handler receives
// the kernel's buffer itself and may modify it, but must not retain it. Send copies its data.
//
// Time is CLOCK_BOOTTIME, which advances during suspend. The only timer is the Handler's deadline, so an idle reactor
// uses no CPU.
//
// Receive buffers grow on demand up to Options.ReceiveBuffers. The send queue holds Options.SendQueue datagrams and is
// flushed when full. A cache of 4096 peers selects the source address of replies. Excess datagrams are dropped and
// counted.
package reactor
