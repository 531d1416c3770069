// Command idle stands in for a Wasm worker that never finishes compiling.
package main

import "time"

func main() { time.Sleep(10 * time.Minute) }
