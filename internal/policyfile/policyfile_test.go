package policyfile

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"
)

// Covers: D21.
func TestFailsClosedAndKeepsLastValidPolicy(t *testing.T) {
	options := Options{Path: filepath.Join(t.TempDir(), "policy"), Directory: t.TempDir()}
	parse := func(_ string, text []byte) (int, error) { return strconv.Atoi("0" + string(text)) }
	write := func(text string) func() error {
		return func() error {
			return errors.Join(os.WriteFile(options.Path, []byte(text), 0o644), os.Chtimes(options.Path, time.Time{}, time.Unix(1, 0)))
		}
	}

	remove := func() error { return os.Remove(options.Path) }
	f := Open(options, parse)
	if f.Refresh() || !f.Default() || f.Err() != nil {
		t.Fatalf("without a file: default %v, %v", f.Default(), f.Err())
	}

	for _, step := range []struct {
		name   string
		change func() error
		want   int
		closed bool
	}{
		{"invalid from the start", write("x"), 0, true},
		{"removed before it was valid", remove, 0, true},
		{"valid", write("7"), 7, false},
		{"invalid", write("8x"), 7, true},
		{"restored", write("7"), 7, false},
		{"writable by others", func() error { return os.Chmod(options.Path, 0o666) }, 7, true},
		{"removed", remove, 7, true},
		{"empty", write(""), 0, false},
	} {
		if err := step.change(); err != nil {
			t.Fatal(err)
		}
		if !f.Refresh() || f.Refresh() {
			t.Errorf("%s: the change was not reported exactly once", step.name)
		}

		for when, f := range map[string]*File[int]{"running": f, "restarted": Open(options, parse)} {
			if f.Policy() != step.want || (f.Err() != nil) != step.closed {
				t.Errorf("%s, %s: policy %d, error %v", step.name, when, f.Policy(), f.Err())
			}
		}
	}
}
