package applied

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestOnlyChangedStatementsAreDrift(t *testing.T) {
	directory := t.TempDir()
	path := filepath.Join(directory, "runnerd.policy")
	record, _ := json.Marshal(Record{map[string]string{path: Digest([]byte("exec *\nregistry a { http }\n"))}})
	os.WriteFile(filepath.Join(directory, RecordName), record, 0o600)
	if len(Drifted(directory)) != 1 {
		t.Error("a removed file is no drift")
	}

	for text, want := range map[string]int{
		"# mine\nregistry a {\n  http\n}\nexec  *": 0,
		"exec *\nregistry a { private }":           1,
		"exec *\nregistry a { http }\nport_min 1":  1,
		"exec *": 1,
		"{":      1,
	} {
		os.WriteFile(path, []byte(text), 0o600)
		os.Chtimes(path, time.Time{}, time.Now().Add(-time.Hour))
		if got := Drifted(directory); len(got) != want {
			t.Errorf("%q: got %v, want %d", text, got, want)
		}
	}
}

func FuzzFiles(f *testing.F) {
	f.Add([]byte("5d0c2b7e91a4f368 7\n"))
	f.Add([]byte("registry a { http }"))
	f.Fuzz(func(t *testing.T, text []byte) {
		directory := t.TempDir()
		os.WriteFile(filepath.Join(directory, RevisionName), text, 0o600)
		if cluster, revision := Revision(directory); cluster == "" && revision != 0 {
			t.Errorf("revision %d of no cluster", revision)
		}

		commented := Digest(append([]byte("# comment\n"), text...))
		if commented != "" && commented != Digest(text) {
			t.Error("a comment has changed the digest")
		}
	})
}
