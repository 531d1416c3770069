package workloads

import (
	"crypto/sha256"
	"os"
	"path/filepath"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/cli/filetree"
	"colloid.net/internal/workload"
)

// Covers: F132.
func TestBinaryIsHashedOnce(t *testing.T) {
	program := filepath.Join(t.TempDir(), "program")
	if err := os.WriteFile(program, []byte("first"), 0o755); err != nil {
		t.Fatal(err)
	}

	a, want := &client.App{Local: true}, sha256.Sum256([]byte("first"))
	for range 2 {
		d := draft{files: new(filetree.Project)}
		d.Spec = &workload.Spec{Runtime: workload.RuntimeProcess, Image: program}
		if err := fillDigest(a, &d, true); err != nil || d.Spec.ImageDigest != want {
			t.Fatalf("%v, digest %x", err, d.Spec.ImageDigest)
		}
		if err := os.WriteFile(program, []byte("second"), 0o755); err != nil {
			t.Fatal(err)
		}
	}
}
