package movedlist

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"colloid.net/cli/client/paths"
	"colloid.net/internal/safepath"
)

// Returned has the time at which `colloid volumes detach` has copied a volume's files to this host, by the volume's name.
type Returned map[string]time.Time

func returnedPath(getenv func(string) string) string {
	return filepath.Join(paths.ConfigDirectory(getenv), "detached.json")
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

// NoteReturned records that a volume's files have been copied back just now or, unless isCopied, that its directory lacks them.
// The caller must be able to write the list.
func NoteReturned(getenv func(string) string, volume string, isCopied bool) error {
	r, err := ReadReturned(getenv)
	if err != nil || (!isCopied && r[volume].IsZero()) {
		return err
	}

	delete(r, volume)
	if r == nil {
		r = Returned{}
	}
	if isCopied {
		r[volume] = time.Now().UTC()
	}

	text, _ := json.MarshalIndent(r, "", "  ") // it has only strings and times
	return safepath.WriteFile(returnedPath(getenv), append(text, '\n'), 0o644)
}
