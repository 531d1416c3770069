// Package compat tests the current code against fixtures that released versions have written.
//
// A fixture lies in testdata/FORMAT of the package that tests it, and never changes. The directories named 0.1.0 are from
// format 2. The name of such a test begins with TestCompatibility, so that "make fixtures" finds it.
// docs/reference/compatibility.md has the rules.
package compat

import (
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
)

// recordVariable names the format whose fixtures the tests record before they check them.
const recordVariable = "COLLOID_RECORD_FORMAT"

// UnstableStatusFields are the JSON fields of a status that describe VIPs and the control plane. They can change before 1.0,
// so no fixture records them, and the JSON reference marks them.
var UnstableStatusFields = []string{"vips", "bgp", "control", "outbox"}

// Each calls check with the path of every release's fixture that has the given name, in a subtest named after its
// directory. It fails if there is none.
//
// If COLLOID_RECORD_FORMAT is set, Each first calls record to create that format's file or directory. It
// fails if the fixture exists.
func Each(t *testing.T, name string, record, check func(t *testing.T, path string)) {
	t.Helper()
	if format := os.Getenv(recordVariable); format != "" {
		recordOnce(t, format, name, record)
	}

	paths, _ := filepath.Glob(filepath.Join("testdata", "[0-9]*", name)) // the pattern is valid
	if len(paths) == 0 {
		t.Fatalf("no release has the fixture %s", name)
	}

	for _, path := range paths {
		t.Run(filepath.Base(filepath.Dir(path)), func(t *testing.T) { check(t, path) })
	}
}

func recordOnce(t *testing.T, format, name string, record func(*testing.T, string)) {
	t.Helper()
	if next := Newest().Format + 1; format != strconv.Itoa(next) {
		t.Fatalf("%s is %q, but this commit writes format %d", recordVariable, format, next)
	}

	path := filepath.Join("testdata", format, name)
	if _, err := os.Lstat(path); err == nil {
		t.Fatalf("%s exists, and the fixtures of a release never change", path)
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		t.Fatal(err)
	}
	if !t.Run("record", func(t *testing.T) { record(t, path) }) {
		os.RemoveAll(path)
		t.FailNow()
	}
}

// Table checks that rows has every row that a release has recorded under name, with the same value. New rows are
// allowed. A row is typically a message that the current code has encoded from fixed input, in hexadecimal.
func Table(t *testing.T, name string, rows map[string]string) {
	t.Helper()
	record := func(t *testing.T, path string) { WriteJSON(t, path, rows) }
	Each(t, name+".json", record, func(t *testing.T, path string) {
		var released map[string]string
		ReadJSON(t, path, &released)
		for _, key := range slices.Sorted(maps.Keys(released)) {
			if got, found := rows[key]; !found {
				t.Errorf("%s is gone, but the release uses it", key)
			} else if got != released[key] {
				t.Errorf("%s has changed:\n     now %s\nreleased %s", key, got, released[key])
			}
		}
	})
}

// WriteJSON writes a fixture as indented JSON.
func WriteJSON(t *testing.T, path string, value any) {
	t.Helper()
	text, err := json.MarshalIndent(value, "", "\t")
	if err == nil {
		err = os.WriteFile(path, append(text, '\n'), 0o644)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// ReadJSON reads a fixture into the value that target points to.
func ReadJSON(t *testing.T, path string, target any) {
	t.Helper()
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, target)
	}
	if err != nil {
		t.Fatal(err)
	}
}
