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
	if encoded, err := Encode(head); err != nil || len(encoded) > splitSize {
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

func TestManyVolumesWithLongNamesFit(t *testing.T) {
	s := &Spec{
		Runtime: RuntimeOCI, Stateful: true, Replicas: 1, Image: "ghcr.io/paperless-ngx/paperless-ngx:2.14",
		Project: "document-archive", Networks: []string{"document-archive-default"}, Group: "document-archive-data",
	}

	for _, name := range []string{"data", "media", "export", "consume", "thumbnails", "search-index"} {
		s.Volumes = append(s.Volumes, Volume{Name: "document-archive-paperless-" + name, MountPath: "/usr/src/paperless/storage/volumes/" + name})
	}

	if err := s.Validate(); err != nil {
		t.Fatal(err)
	}

	head, launch := Split(s)
	if err := head.Validate(); err != nil || pinnedSize(head) > RegisterSizeMax {
		t.Fatalf("the head has %d bytes: %v", pinnedSize(head), err)
	}
	if joined, err := Join(head, launch); err != nil || joined.Digest() != s.Digest() {
		t.Errorf("got %+v, %v", joined, err)
	}
}
