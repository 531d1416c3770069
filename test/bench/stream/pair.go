package main

import (
	"context"
	"log"
	"os"

	"colloid.net/meshd/mesh/stream"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/test/bench/netem"
)

// pair is two in-process cells. Any error is fatal.
type pair struct {
	*netem.Pair
	directory string
}

func newPair(ends [2]netem.End) *pair {
	directory, err := os.MkdirTemp("", "colloid-bench-stream-")
	must(err)
	p, err := netem.NewPair(ends, directory)
	must(err)
	return &pair{p, directory}
}

func (p *pair) close() {
	if err := p.Close(); err != nil {
		log.Print(err)
	}
	os.RemoveAll(p.directory)
}

// open starts a stream from the first cell to the second.
func (p *pair) open(kind wire.StreamType, endpoint stream.Endpoint) *stream.Stream {
	s, err := p.Open(kind, endpoint)
	must(err)
	return s
}

// send transfers the given number of bytes to the second cell.
func (p *pair) send(bytes int) netem.Transfer {
	t, err := p.SendBytes(context.Background(), int64(bytes))
	must(err)
	return t
}
