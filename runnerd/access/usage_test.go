package access

import (
	"bytes"
	"testing"
)

func FuzzParseTraffic(f *testing.F) {
	f.Add([]byte("Inter-|   Receive\n face |bytes\n    lo: 1 2 3 4 5 6 7 8 9 10\n  eth0: 100 2 3 4 5 6 7 8 200 10\n"))
	f.Add([]byte("e:x 2 3 4 5 6 7 8 -9"))
	f.Fuzz(func(t *testing.T, text []byte) {
		received, sent := parseTraffic(text)
		double := append(append(bytes.Clone(text), '\n'), text...)
		if in, out := parseTraffic(double); in != 2*received || out != 2*sent {
			t.Fatalf("%d and %d, twice as much is %d and %d", received, sent, in, out)
		}
	})
}
