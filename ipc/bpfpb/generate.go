// Package bpfpb holds the messages between meshd and bpfd.
package bpfpb

//go:generate protoc -I. --go_out=. --go_opt=paths=source_relative bpf.proto
