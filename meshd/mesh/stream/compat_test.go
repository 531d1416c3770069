package stream

import (
	"encoding/hex"
	"fmt"
	"testing"
	"time"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/test/compat"
)

// With fixed keys and entropy, both ends must send and accept the very bytes that a release sent. Only the first
// message of each type counts, because the timing of acknowledgements is not part of the protocol.
func TestCompatibilityOfStreams(t *testing.T) {
	const size = 40
	rows := map[string]string{}
	for name, ciphers := range map[string]uint8{"ChaCha20": 0, "AES": cipherAES} {
		b := newBench(t, 1, link{delay: time.Millisecond})
		b.tap = func(from, _ wire.CellID, raw []byte) {
			if key := fmt.Sprintf("%s, type %#x from cell %d", name, raw[1], uint64(from)); rows[key] == "" {
				rows[key] = hex.EncodeToString(raw[wire.HeaderSize:])
			}
		}

		var got []*end
		b.add(1, nil).mux.ciphers = ciphers
		b.add(2, accepting(&got, func(*Stream) *end { return &end{t: t} })).mux.ciphers = ciphers
		b.open(1, 2, wire.StreamVolume, &end{write: size, half: true})
		if !b.run(10*time.Second, func() bool { return len(got) == 1 && got[0].eof }) || got[0].got != size {
			t.Fatalf("%s: the data did not arrive", name)
		}
	}

	compat.Table(t, "stream", rows)
}
