// Package filetree reads the local files that a project names, and keeps it from those that are not its own.
//
// Another account or a container may be exchanging those files meanwhile. So each file is found once, as a [safepath.Handle], and all
// checks and reads use that handle.
package filetree

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"path/filepath"
	"runtime"
	"slices"

	"colloid.net/internal/safepath"
	"colloid.net/internal/workload"
)

// ErrTooLarge means that a source has too many files or bytes for a copy.
var ErrTooLarge = errors.New("exceeds the limit")

// Check returns an error unless a file can be sent, given the number and the size of those before it.
func Check(name string, info fs.FileInfo, files int, bytes int64) error {
	if info.Mode().Type()&^(fs.ModeDir|fs.ModeSymlink) != 0 {
		return fmt.Errorf("%s is not a regular file, so it cannot be sent to the hosts; remove the mount", name)
	}

	isTooLarge := info.Size() > workload.FileSizeMax || bytes+info.Size() > workload.EnvironmentSizeMax
	if isTooLarge || files >= workload.EnvironmentFilesMax {
		return tooLarge(name)
	}

	return nil
}

func tooLarge(name string) error {
	return fmt.Errorf("%s %w of %d files, %d MiB each and %d MiB in total\n  Put the files in the image or in a volume.",
		name, ErrTooLarge, workload.EnvironmentFilesMax, workload.FileSizeMax>>20, workload.EnvironmentSizeMax>>20)
}

// walkCopy visits a file, or a directory and then all below it, each with its path in the container. It follows no link, and leaves
// out .git and the paths that other mounts hide.
func walkCopy(h *safepath.Handle, target string, hidden []string, visit func(h *safepath.Handle, target string) error) error {
	if err := visit(h, target); err != nil || !h.Info.IsDir() {
		return err
	}

	names, err := h.Names(workload.EnvironmentFilesMax + len(hidden))
	if errors.Is(err, safepath.ErrTooLarge) {
		return tooLarge(h.Path)
	}
	if err != nil {
		return err
	}

	for _, name := range names {
		inside := path.Join(target, name)
		if isGit(name) || slices.Contains(hidden, inside) {
			continue
		}

		child, err := h.Child(name)
		if err != nil {
			return err
		}

		err = walkCopy(child, inside, hidden, visit)
		child.Close()
		if err != nil {
			return err
		}
	}
	return nil
}

// tree collects the files of a copy.
type tree struct {
	files []workload.File
	bytes int64
}

func readTree(h *safepath.Handle, target string, hidden []string) ([]workload.File, error) {
	var t tree
	if err := walkCopy(h, target, hidden, t.add); err != nil {
		return nil, err
	}
	return t.files, nil
}

func (t *tree) add(h *safepath.Handle, target string) error {
	err := Check(h.Path, h.Info, len(t.files), t.bytes)
	if err != nil {
		return err
	}

	file := workload.File{Path: target, Mode: uint16(h.Info.Mode().Perm()), Owner: Owner(h.Info)}
	if runtime.GOOS == "windows" { // it has no modes
		file.Mode = 0o755
	}

	switch h.Info.Mode().Type() {
	case fs.ModeDir:
		file.Mode |= workload.ModeDirectory
	case fs.ModeSymlink:
		var link string
		link, err = h.Target()
		file.Mode = workload.ModeLink | 0o777
		file.Content = []byte(filepath.ToSlash(link))
	default:
		file.Content, err = contentOf(h, min(workload.FileSizeMax, workload.EnvironmentSizeMax-t.bytes))
	}

	t.files = append(t.files, file)
	t.bytes += int64(len(file.Content))
	return err
}

// contentOf reads a regular file that is to be sent.
func contentOf(h *safepath.Handle, limit int64) ([]byte, error) {
	content, err := h.ReadAll(limit)
	if errors.Is(err, safepath.ErrTooLarge) {
		return nil, tooLarge(h.Path)
	}
	if err != nil {
		return nil, err
	}

	if err := refuseKeyText(h.Path, content); err != nil {
		return nil, err
	}
	return content, nil
}
