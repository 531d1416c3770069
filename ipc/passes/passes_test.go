package passes

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"colloid.net/ipc/volumepb"
)

// A record that has been read is encoded and read again as the same.
func FuzzReader(f *testing.F) {
	file, _ := FileRecord(&volumepb.Entry{Path: []byte("data/a"), Mode: 0o100644}, 3, Version{1})
	var seed []byte
	for _, r := range []Record{file, {Hash, 0, make([]byte, 32)}, {Block, BlockSize, []byte("abc")}, {Delete, 0, []byte("b")}, {Kind: More}, {Kind: End}} {
		seed = r.Append(seed)
	}
	f.Add(seed)

	f.Fuzz(func(t *testing.T, stream []byte) {
		r := NewReader(bytes.NewReader(stream))
		for r.Next(); r.Kind != None && r.Kind != End; r.Next() {
			again := NewReader(bytes.NewReader(r.Append(nil)))
			again.Next()
			if again.Kind != r.Kind || again.Number != r.Number || !bytes.Equal(again.Data, r.Data) || r.Number < 0 {
				t.Fatalf("%v became %v", r.Record, again.Record)
			}
		}
		if (r.Kind == None) != (r.Err != nil) {
			t.Errorf("the stream ends with the kind %d and the error %v", r.Kind, r.Err)
		}
	})
}

func FuzzCompare(f *testing.F) {
	f.Add("a/b", "a-b")
	f.Add("a", "a/b")
	f.Fuzz(func(t *testing.T, a, b string) {
		if got, want := Compare([]byte(a), []byte(b)), slices.Compare(strings.Split(a, "/"), strings.Split(b, "/")); got != want {
			t.Errorf("Compare(%q, %q) = %d, want %d", a, b, got, want)
		}
	})
}
