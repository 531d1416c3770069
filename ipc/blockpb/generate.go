// Package blockpb holds the messages between meshd and blockd.
package blockpb

//go:generate protoc -I. --go_out=. --go_opt=paths=source_relative block.proto
