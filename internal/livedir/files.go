package livedir

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"colloid.net/internal/safepath"
)

// ListPath returns the path of the list, given the directory of host policy. The list lies beside that directory, which may be on an
// encrypted disk, because the guards are needed before any disk is unlocked.
func ListPath(policyDirectory string) string {
	return filepath.Clean(policyDirectory) + "-directories.json"
}

// Files returns the two files of the list at a path; see Directory.IsInSecondFile.
func Files(path string) []string {
	return []string{path, strings.TrimSuffix(path, ".json") + "-2.json"}
}

// Read returns the list at a path. Either of its files may be missing.
func Read(path string) (List, error) { return ReadWith(path, os.ReadFile) }

// ReadWith is like Read, with another way to read a file.
func ReadWith(path string, read func(file string) ([]byte, error)) (all List, err error) {
	for _, file := range Files(path) {
		text, err := read(file)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, err
		}

		list, err := Parse(text)
		if err != nil {
			return nil, fmt.Errorf("read %s: %w", file, err)
		}
		all = append(all, list...)
	}

	if err := all.Validate(); err != nil {
		return nil, fmt.Errorf("read %s: %w", strings.Join(Files(path), " and "), err)
	}
	return all, nil
}

// Write replaces the list at a path durably. A file without entries is removed.
func (l List) Write(path string) error {
	files := Files(path)
	if err := l.Without(Directory.IsInSecondFile).writeFile(files[0]); err != nil {
		return err
	}
	return l.Without(func(d Directory) bool { return !d.IsInSecondFile() }).writeFile(files[1])
}

func (l List) writeFile(file string) error {
	if len(l) > 0 {
		text, _ := json.MarshalIndent(l, "", "  ") // it has only strings and booleans
		return safepath.WriteFile(file, append(text, '\n'), 0o644)
	}

	if err := os.Remove(file); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return safepath.SyncDirectory(filepath.Dir(file))
}
