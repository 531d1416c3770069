// Package ballast keeps a short command from collecting garbage. A program imports it for that effect.
//
// Go starts with a heap of 4 MB, which the CLI's libraries fill before main begins, and a typical command then spends a third of
// its CPU time on collections. A higher GOGC would also multiply the memory of a long command. This package imports nothing, so
// it is initialized before those libraries.
package ballast

// ballast counts as live, so the collector lets the heap grow by that much more. Its pages are never touched, and take no memory.
var ballast []byte //nolint:unused // only the collector reads it

func init() { ballast = make([]byte, 16<<20) }
