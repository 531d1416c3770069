// Command runnerd-wasm is the worker process of a Wasm instance (see package runnerd/wasm). It is separate from runnerd
// so that each worker uses less memory and starts faster. If it is not installed next to runnerd, runnerd re-executes
// itself instead.
//
// The go:debug setting stops the Go runtime from holding host cgroup files open inside sandboxes.
//
//go:debug containermaxprocs=0
package main

import (
	"fmt"
	"os"

	"colloid.net/runnerd/shim"
	"colloid.net/runnerd/wasm"
)

func main() {
	if len(os.Args) == 2 && os.Args[1] == wasm.Argument {
		os.Exit(wasm.Main(shim.ExtraFirst))
	}
	fmt.Fprintln(os.Stderr, "runnerd-wasm is an internal command started by runnerd")
	os.Exit(2)
}
