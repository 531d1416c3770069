package clusterfile

import (
	"os"
	"testing"

	"colloid.net/test/compat"
)

// Commands rewrite the file, so a statement that they no longer understood would be lost.
func TestCompatibilityOfTheClusterFile(t *testing.T) {
	record := func(t *testing.T, path string) {
		if err := os.WriteFile(path, []byte(sample), 0o644); err != nil {
			t.Fatal(err)
		}
	}

	compat.Each(t, "cluster.txt", record, func(t *testing.T, path string) {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}

		f, err := Parse(path, string(text))
		if err != nil {
			t.Fatal(err)
		}
		if got := f.String(); got != string(text) {
			t.Errorf("the file is written back as\n%s", got)
		}
	})
}
