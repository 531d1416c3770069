// Package runnerpb holds the protobuf records of the helper rings. Sizes are bounded by the ring's
// slot, see package ring.
package runnerpb

//go:generate protoc -I. --go_out=. --go_opt=paths=source_relative runner.proto

// CheckedPortsMax bounds the ports of a CheckPorts.
const CheckedPortsMax = 16
