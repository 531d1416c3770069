package movedlist

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"colloid.net/cli/client/paths"
	"colloid.net/internal/safepath"
)

// Returned has a hash of the files that `colloid volumes detach` has copied to this host, by the volume's name.
type Returned map[string]string

// Format 3 has recorded only times, in detached.json. They prove nothing, so that file is not read.
func returnedPath(getenv func(string) string) string {
	return filepath.Join(paths.ConfigDirectory(getenv), "returned.json")
}

// ReadReturned returns this host's record, which is empty if there is no file.
func ReadReturned(getenv func(string) string) (Returned, error) {
	var r Returned
	text, err := os.ReadFile(returnedPath(getenv))
	if err == nil {
		err = json.Unmarshal(text, &r)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read %s: %w", returnedPath(getenv), err)
	}
	return r, nil
}

// NoteReturned records the hash of a volume's files that have been copied back. An empty hash means that the volume's directory lacks
// them. The caller must be able to write the list.
func NoteReturned(getenv func(string) string, volume, hash string) error {
	r, err := ReadReturned(getenv)
	if err != nil || r[volume] == hash {
		return err
	}

	delete(r, volume)
	if r == nil {
		r = Returned{}
	}
	if hash != "" {
		r[volume] = hash
	}

	text, _ := json.MarshalIndent(r, "", "  ") // it has only strings
	return safepath.WriteFile(returnedPath(getenv), append(text, '\n'), 0o644)
}
