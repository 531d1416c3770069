package workload

import (
	"strings"
	"testing"
)

func FuzzJoin(f *testing.F) {
	large := &Spec{
		Runtime: RuntimeOCI, Replicas: 1, Image: "example.org/web:1", Arguments: []string{strings.Repeat("a", 600)},
		Environment: []string{"A=b"}, Health: Health{Kind: HealthExec, Command: []string{"true"}},
	}
	head, launch := Split(large)
	if encoded, err := Encode(head); err != nil || len(encoded) > RegisterSizeMax {
		f.Fatalf("head has %d bytes, %v", len(encoded), err)
	}
	if joined, err := Join(head, launch); err != nil || joined.Digest() != large.Digest() {
		f.Fatalf("Join = %+v, %v; want the original spec", joined, err)
	}
	f.Add(launch)
	f.Fuzz(func(t *testing.T, launch []byte) {
		if s, err := Join(head, launch); err == nil && (s.Validate() != nil || s.Image != head.Image) {
			t.Fatalf("Join accepted %+v", s)
		}
	})
}
