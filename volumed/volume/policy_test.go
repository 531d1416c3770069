package volume

import "testing"

func FuzzParsePolicy(f *testing.F) {
	f.Add([]byte("volumes 3\nreserve 100mb\ndelete false"))
	f.Fuzz(func(t *testing.T, text []byte) {
		if p, err := ParsePolicy("policy", text); err == nil && (p.Groups > groupsMax || p.Reserve < -1) {
			t.Fatalf("accepted %+v", p)
		}
	})
}
