// Package e2e holds the end-to-end tests: real programs, real processes, real networks, driven through
// the command line as an operator would. See package cluster for how the cells are run. docs/testing.md
// describes their tiers; `go test -short` leaves them out.
package e2e
