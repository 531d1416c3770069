package undo

import (
	"encoding/binary"
	"hash/crc32"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"
)

var fuzzLayout = Layout{BlockSize: 4096, ExtentSize: 256 << 10, HistoryStart: 2 << 40, HistoryEnd: 4 << 40, SnapshotsMax: 250}

func FuzzDecodeRoot(f *testing.F) {
	f.Add([]byte(`{"Epoch":3,"Snapshots":[{"ID":7,"Label":"a","Size":512,"Epoch":2,"Slot":1}],"Intent":{"Target":7}}`))
	f.Add([]byte(`{"Epoch":3,"Snapshots":[{"ID":7,"Epoch":2,"Slot":-1}]}`))
	f.Add((&root{Epoch: 1}).encode())

	f.Fuzz(func(t *testing.T, text []byte) {
		decodeRoot(text, fuzzLayout)

		// The fuzzer would not find a valid checksum by itself.
		raw := binary.LittleEndian.AppendUint32(nil, crc32.Checksum(text, castagnoli))
		raw = binary.LittleEndian.AppendUint32(raw, uint32(len(text)))
		r, err := decodeRoot(append(raw, text...), fuzzLayout)
		if err != nil {
			return
		}

		for _, e := range r.Snapshots {
			slot := fuzzLayout.slot(e.Slot)
			if slot.Offset < fuzzLayout.slot(0).Offset || slot.end() > fuzzLayout.groups().Offset || e.Epoch > r.Epoch {
				t.Fatalf("accepted %+v", r)
			}
		}
		if again, err := decodeRoot(r.encode(), fuzzLayout); err != nil || !reflect.DeepEqual(again.encode(), r.encode()) {
			t.Fatalf("%+v became %+v, %v", r, again, err)
		}
	})
}

func FuzzDecodeHeader(f *testing.F) {
	f.Add(header{5, []record{{1, false}, {1<<29 - 1, true}}}.encode())
	f.Add(header{5, []record{{1 << 29, false}}}.encode())

	f.Fuzz(func(t *testing.T, raw []byte) {
		decodeHeader(raw, fuzzLayout)

		var sector [sectorSize]byte
		copy(sector[:], raw)
		h, err := decodeHeader(sector[:], fuzzLayout)
		if err != nil {
			return
		}

		for i, r := range h.records {
			if fuzzLayout.block(r.block).end() > fuzzLayout.HistoryStart || fuzzLayout.recordOffset(0, i) >= fuzzLayout.pack(0).end() {
				t.Fatalf("accepted %+v", h)
			}
		}
		if again, err := decodeHeader(h.encode(), fuzzLayout); err != nil || !reflect.DeepEqual(again, h) {
			t.Fatalf("%+v became %+v, %v", h, again, err)
		}
	})
}

func TestTheLargestRootFitsItsExtent(t *testing.T) {
	const unsigned, signed = math.MaxUint64, math.MinInt64
	r := root{Epoch: epochMax, Rescue: unsigned, Intent: Intent{unsigned, true, unsigned, nil}, Loss: Loss{signed, unsigned}}
	for slot := range fuzzLayout.SnapshotsMax {
		s := Snapshot{
			ID: unsigned, Time: signed, Reason: `"`, Label: strings.Repeat(`"`, LabelMax-1), Release: math.MaxUint32, IsGood: true,
			Round: signed, Bytes: unsigned, Files: unsigned, Destinations: slices.Repeat([]uint64{unsigned}, destinationsMax),
			Size: 2 << 40, Until: signed, IsUntrusted: true, MayLackBlocks: true,
		}
		r.Snapshots = append(r.Snapshots, entry{Snapshot: s, Epoch: epochMax, Slot: slot, Waived: signed})
		r.Intent.Result, r.Owed = &s, &s
	}

	if size := int64(len(r.encode())); size > fuzzLayout.ExtentSize {
		t.Errorf("the root has %d bytes", size)
	}
}
