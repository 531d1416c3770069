package transport

import (
	"bytes"
	"testing"

	"colloid.net/meshd/mesh/wire"
)

func TestReassemblyKeepsSendersApart(t *testing.T) {
	payload := bytes.Repeat([]byte("0123456"), 200)
	whole := wire.Segmented{Type: wire.TypeDelta, Size: uint16(len(payload))}
	first := wire.Segment{Of: whole, Data: payload[:wire.SegmentDataMax]}
	last := wire.Segment{Of: whole, Index: 1, Data: payload[wire.SegmentDataMax:]}

	var r reassembler
	once := r.add(1, last)
	if once != nil || r.add(1, last) != nil || r.add(2, first) != nil {
		t.Fatal("a duplicate, or the segment of another sender, has completed a message")
	}
	if got := r.add(1, first); !bytes.Equal(got, payload) {
		t.Errorf("got %q", got)
	}

	allocations := testing.AllocsPerRun(10*partialsMax, func() {
		r.add(1, first)
		r.add(1, last)
	})
	if allocations > 0 {
		t.Errorf("%v allocations for each message", allocations)
	}
}

func FuzzReassembly(f *testing.F) {
	whole := wire.Segmented{Type: wire.TypeAEState, Size: 2*wire.SegmentDataMax + 1}
	f.Add(wire.AppendSegment(nil, wire.Segment{Of: whole, Index: 2, Data: []byte{1}}))
	f.Fuzz(func(t *testing.T, payload []byte) {
		segment, err := wire.ParseSegment(payload)
		if err == nil && new(reassembler).add(1, segment) != nil {
			t.Error("one segment has made a message")
		}
	})
}
