package filesnapshot

import (
	"bytes"
	"encoding/binary"
	"runtime"
	"testing"

	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
)

func TestManifestsThatExpandAreRefused(t *testing.T) {
	store, err := cas.Open(t.TempDir())
	must(t, err)
	manifest := func(size uint64, head, filler []byte) (x Extents) {
		head = append(binary.AppendUvarint(nil, size), head...)
		first, err := store.Put(head)
		must(t, err)
		x = x.add(int64(len(head)), first)
		chunk := bytes.Repeat(filler, cas.ChunkMax/len(filler))
		hash, err := store.Put(chunk)
		must(t, err)

		for range size / cas.ChunkMax {
			x = x.add(cas.ChunkMax, hash)
		}

		must(t, store.Flush())
		return x
	}

	const huge, xattr, extents = 255 << 20, 8<<3 | 2, 7<<3 | 2
	field := binary.AppendUvarint([]byte{extents}, huge)
	for name, x := range map[string]Extents{
		"one chunk repeated": manifest(huge+uint64(len(field)), field, []byte{1}),
		"empty attributes":   manifest(8<<20, nil, []byte{xattr, 0}),
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		err := (&Snapshot{Header: &volumepb.Header{Manifest: x}}).Walk(store, func(*volumepb.Entry) error { return nil })
		runtime.ReadMemStats(&after)
		t.Log(err)
		if allocated := (after.TotalAlloc - before.TotalAlloc) >> 20; err == nil || allocated > 100 {
			t.Errorf("%s: allocated %d MiB, error %v", name, allocated, err)
		}
	}
}
