// Package client holds what all commands share: the streams and flags of one run (App), the connection to meshd
// (Session), name lookups, and signed compare-and-swap writes.
package client
