package resolver

import (
	"bytes"
	"testing"
)

// FuzzReadFrame checks that a frame matches its length prefix and fits the buffer.
func FuzzReadFrame(f *testing.F) {
	f.Add([]byte{0, 2, 'a', 'b', 'c'})
	f.Add([]byte{255, 255, 1})
	f.Add([]byte{0, 0})

	f.Fuzz(func(t *testing.T, stream []byte) {
		var room [512]byte
		reader := bytes.NewReader(stream)
		n, err := readFrame(reader, room[:])
		if err != nil {
			if n != 0 { // only a length prefix was sent
				t.Fatalf("%d of %d bytes, %v", n, len(stream), err)
			}
			return
		}

		var again bytes.Buffer
		if err := writeFrame(&again, room[:n]); err != nil || !bytes.HasPrefix(stream, again.Bytes()) ||
			reader.Len() != len(stream)-again.Len() {
			t.Fatalf("%x became %x", stream, again.Bytes())
		}
	})
}

// FuzzNewEntry checks that the TTLs of a cached response lie within it.
func FuzzNewEntry(f *testing.F) {
	f.Add([]byte("\x00\x00\x80\x00\x00\x01\x00\x01\x00\x00\x00\x00\x01a\x00\x00\x01\x00\x01" +
		"\xc0\x0c\x00\x01\x00\x01\x00\x00\x00\x09\x00\x04\x01\x02\x03\x04"))
	f.Fuzz(func(t *testing.T, response []byte) {
		e := newEntry(response)
		for _, offset := range e.ttlOffsets {
			if offset < headerSize || offset+4 > len(e.response) || e.lifetime > positiveLifetimeMax {
				t.Fatalf("%x became %+v", response, e)
			}
		}
	})
}
