// Package filetree reads the local files that a project names, and keeps it from those that are not its own.
package filetree

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"slices"

	"colloid.net/internal/safepath"
	"colloid.net/internal/workload"
)

func read(source, target string, hidden []string) ([]workload.File, error) {
	info, err := os.Stat(source)
	if err != nil {
		return nil, err
	}
	if !info.IsDir() {
		return nil, fmt.Errorf("%s is not a directory", source)
	}

	t := tree{hidden: hidden}
	err = t.add(source, target, info)
	return t.files, err
}

// ErrTooLarge means that a source has too many files or bytes for a copy.
var ErrTooLarge = errors.New("exceeds the limit")

// Check returns an error unless a file can be sent, given the number and the size of those before it.
func Check(name string, info fs.FileInfo, files int, bytes int64) error {
	if info.Mode().Type()&^(fs.ModeDir|fs.ModeSymlink) != 0 {
		return fmt.Errorf("%s is not a regular file, so it cannot be sent to the hosts; remove the mount", name)
	}

	isTooLarge := info.Size() > workload.FileSizeMax || bytes+info.Size() > workload.EnvironmentSizeMax
	if isTooLarge || files >= workload.EnvironmentFilesMax {
		return fmt.Errorf("%s %w of %d files, %d MiB each and %d MiB in total\n  Put the files in the image or in a volume.",
			name, ErrTooLarge, workload.EnvironmentFilesMax, workload.FileSizeMax>>20, workload.EnvironmentSizeMax>>20)
	}

	return nil
}

type tree struct {
	hidden []string
	files  []workload.File
	bytes  int64
}

func (t *tree) add(source, target string, info fs.FileInfo) error {
	err := cmp.Or(Check(source, info, len(t.files), t.bytes), refuseKey(source, info))
	if err != nil {
		return err
	}

	file := workload.File{Path: target, Mode: uint16(info.Mode().Perm()), Owner: Owner(info)}
	if runtime.GOOS == "windows" { // it has no modes
		file.Mode = 0o755
	}

	switch info.Mode().Type() {
	case fs.ModeDir:
		file.Mode |= workload.ModeDirectory
		t.files = append(t.files, file)
		return t.addEntries(source, target)
	case fs.ModeSymlink:
		var link string
		link, err = os.Readlink(source)
		file.Mode = workload.ModeLink | 0o777
		file.Content = []byte(filepath.ToSlash(link))
	default:
		file.Content, err = contentOf(source)
	}

	t.files = append(t.files, file)
	t.bytes += int64(len(file.Content))
	return err
}

// contentOf reads a file whose path had no links when it was listed.
func contentOf(path string) ([]byte, error) {
	file, err := safepath.OpenResolved(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	return io.ReadAll(file)
}

func (t *tree) addEntries(source, target string) error {
	entries, err := os.ReadDir(source)
	if err != nil {
		return err
	}

	for _, entry := range entries {
		inside := path.Join(target, entry.Name())
		if isGit(entry.Name()) || slices.Contains(t.hidden, inside) {
			continue
		}

		info, err := entry.Info()
		if err != nil {
			return err
		}
		if err := t.add(filepath.Join(source, entry.Name()), inside, info); err != nil {
			return err
		}
	}

	return nil
}
