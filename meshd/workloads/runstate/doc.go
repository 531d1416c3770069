// Package runstate defines what the workload controller and runnerd exchange: the actual instances of a host, and the
// actions that change them.
//
// Actions are idempotent. The controller repeats each one every RepeatInterval until runnerd's report reflects it.
package runstate
