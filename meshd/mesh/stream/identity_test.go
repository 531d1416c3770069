package stream

import (
	"testing"
	"time"

	"colloid.net/meshd/mesh/wire"
)

// A member that claims another cell's ID completes the ephemeral exchange, but lacks the secret of the two identities.
func TestImpostorCannotReadOrWrite(t *testing.T) {
	for _, impostor := range []wire.CellID{0, 0x10, 0x80} {
		b := newBench(t, 1, near)
		heard := false
		take := &talk{read: func([]byte) { heard = true }}
		b.add(0x10, func(s *Stream) { take.s = s; s.Accept(take) })
		b.add(0x80, nil)
		if impostor != 0 {
			b.cells[impostor].mux.options.Secret = func(peer wire.CellID) ([32]byte, bool) {
				return [32]byte{byte(0x20 ^ peer)}, true
			}
		}

		s, err := b.cells[0x80].mux.Open(0x10, wire.StreamExec, name, nil, &talk{})
		if err != nil {
			t.Fatal(err)
		}

		s.Write([]byte("secret"))
		b.run(time.Second, func() bool { return heard })
		if heard != (impostor == 0) {
			t.Errorf("impostor %v: data delivered: %t", impostor, heard)
		}
	}
}
