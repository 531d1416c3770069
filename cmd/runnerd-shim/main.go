// Command runnerd-shim is started by runnerd for each instance. "runnerd-shim shim" supervises the instance, and
// "runnerd-shim stage" sets it up and executes the workload. It is separate from runnerd to reduce per-instance memory.
//
// The go:debug setting stops the Go runtime from holding host cgroup files open inside sandboxes.
//
//go:debug containermaxprocs=0
package main

import (
	"fmt"
	"os"

	"colloid.net/runnerd/shim"
)

func main() {
	if exit, is := shim.Children(); is {
		os.Exit(exit)
	}
	fmt.Fprintln(os.Stderr, "runnerd-shim is an internal command started by runnerd")
	os.Exit(2)
}
