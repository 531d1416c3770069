package filetree

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"time"

	"colloid.net/internal/workload"
)

// ReadCopy returns a file, or a directory as ReadDirectory does. The caller has admitted the path, which must have no links.
func (p *Project) ReadCopy(resolved, target string, hidden []string) ([]workload.File, error) {
	only := Project{Private: p.Private, Consent: func(path string) error {
		if path != resolved {
			return fmt.Errorf("%s has become a link", resolved)
		}
		return nil
	}}

	file, err := only.open(resolved)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	info, err := file.Stat()
	if err != nil {
		return nil, err
	}

	t := tree{hidden: hidden}
	err = t.add(file.Name(), target, info)
	return t.files, err
}

// stampRest exceeds the tick of the kernel's clock, within which a second write leaves a file's times as they are.
const stampRest = 20 * time.Millisecond

// errTooRecent ends a walk whose result would not show the next change.
var errTooRecent = errors.New("a file has only just changed")

// Stamp returns a text that changes with the files of a copy, and reads none of them. It is empty if a file has only just changed.
func Stamp(source, target string, hidden []string) (string, error) {
	resolved, err := Resolve(source)
	if err != nil {
		return "", err
	}
	info, err := os.Lstat(resolved)
	if err != nil {
		return "", err
	}

	s := stamper{hidden: hidden, sum: sha256.New(), now: time.Now()}
	switch err := s.add(resolved, target, info); {
	case errors.Is(err, errTooRecent):
		return "", nil
	case err != nil:
		return "", err
	}
	return fmt.Sprintf("%x", s.sum.Sum(nil)), nil
}

type stamper struct {
	hidden []string
	sum    hash.Hash
	now    time.Time
	files  int
}

func (s *stamper) add(source, target string, info fs.FileInfo) error {
	if err := Check(source, info, s.files, 0); err != nil {
		return err
	}

	changed := ChangeTime(info)
	if s.now.Sub(changed).Abs() < stampRest {
		return errTooRecent
	}

	s.files++
	fmt.Fprintf(s.sum, "%q %d %d %d\n", source, info.Size(), info.ModTime().UnixNano(), changed.UnixNano())
	if !info.IsDir() {
		return nil
	}

	entries, err := os.ReadDir(source)
	if err != nil {
		return err
	}

	for _, entry := range entries {
		inside := path.Join(target, entry.Name())
		if isGit(entry.Name()) || slices.Contains(s.hidden, inside) {
			continue
		}

		info, err := entry.Info()
		if err != nil {
			return err
		}
		if err := s.add(filepath.Join(source, entry.Name()), inside, info); err != nil {
			return err
		}
	}
	return nil
}
