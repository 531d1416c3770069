package store

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/safepath"
	"colloid.net/runnerd/image/manifest"
)

// record is an image's metadata file. Only this process writes it.
type record struct {
	References   []string  `json:"references"`
	Created      time.Time `json:"created"`
	Architecture string    `json:"architecture"`
	Size         int64     `json:"size"`
	Loaded       bool      `json:"loaded"`
	LoadedAt     time.Time `json:"loaded_at,omitzero"`
	Replaced     bool      `json:"replaced,omitempty"` // see Image
	Chain        []string  `json:"chain"`              // layers, lowest first
	Manifest     []byte    `json:"manifest"`
	Config       []byte    `json:"config"`
}

func (r *record) image(digest manifest.Digest) Image {
	return Image{
		References: r.References, Digest: digest, Size: r.Size, Created: r.Created, Architecture: r.Architecture,
		Layers: len(r.Chain), Loaded: r.Loaded, LoadedAt: r.LoadedAt, Replaced: r.Replaced,
	}
}

func (s *Store) recordPath(digest manifest.Digest) string {
	return filepath.Join(s.directory, imagesName, digest.Hex())
}

func (s *Store) load(digest manifest.Digest) (*record, error) {
	text, err := os.ReadFile(s.recordPath(digest))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, ErrAbsent
	}
	if err != nil {
		return nil, err
	}

	r, err := parseRecord(text)
	if err != nil {
		return nil, fmt.Errorf("the record of image %s is damaged (%w): remove it with `%s`",
			digest, err, cmdline.Format("colloid images rm %s", digest))
	}

	return r, nil
}

// parseRecord decodes a record and validates its layer IDs, which are used as directory names.
func parseRecord(text []byte) (*record, error) {
	r := new(record)
	if err := json.Unmarshal(text, r); err != nil {
		return nil, err
	}
	if len(r.Chain) == 0 || len(r.Chain) > manifest.LayersMax {
		return nil, fmt.Errorf("it has %d layers", len(r.Chain))
	}

	for _, id := range r.Chain {
		if _, err := manifest.ParseHex(id); err != nil {
			return nil, fmt.Errorf("layer %.80q: %w", id, err)
		}
	}

	if r.Size < 0 {
		return nil, fmt.Errorf("it has %d bytes", r.Size)
	}

	return r, nil
}

func (s *Store) save(digest manifest.Digest, r *record) error {
	text, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return safepath.WriteFile(s.recordPath(digest), text, 0o600)
}

// syncFileSystem syncs the file system that contains path.
func syncFileSystem(path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	return unix.Syncfs(int(file.Fd()))
}
