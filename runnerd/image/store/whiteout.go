package store

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// overlayfs hides whiteouts only in merged directories. In an opaque or single-layer directory, a whiteout appears as
// an entry that cannot be opened. It has no effect there, so it is removed.

const (
	opaqueAttribute = "trusted.overlay.opaque"
	opaqueYes       = "y"
)

// removeIdleWhiteouts removes whiteouts that hide nothing in the lower layers, which are listed highest first.
func removeIdleWhiteouts(layer string, below []string) error {
	merged := map[string]bool{} // by directory
	return filepath.WalkDir(layer, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.Type()&fs.ModeCharDevice == 0 {
			return nil
		}

		info, err := entry.Info()
		if err != nil {
			return err
		}
		if !isWhiteout(info) {
			return nil
		}

		directory, err := filepath.Rel(layer, filepath.Dir(path))
		if err != nil {
			return err
		}

		is, known := merged[directory]
		if !known {
			is, err = mergedBelow(directory, layer, below)
			if err != nil {
				return err
			}
			merged[directory] = is
		}

		if is {
			return nil
		}

		return os.Remove(path)
	})
}

// mergedBelow reports whether directory merges with one in a lower layer.
func mergedBelow(directory, layer string, below []string) (bool, error) {
	if _, opaque, err := standing(layer, directory); opaque || err != nil {
		return false, err
	}

	for _, lower := range below {
		what, opaque, err := standing(lower, directory)
		if err != nil || what == standsDirectory {
			return err == nil, err
		}
		if what == standsOther || opaque {
			return false, nil
		}
	}

	return false, nil
}

// stands is the type of a layer's entry at a path.
type stands int

const (
	standsNothing stands = iota
	standsDirectory
	standsOther // a non-directory or whiteout, which hides lower layers
)

// standing returns the entry type at directory, and whether it or an ancestor is opaque.
func standing(layer, directory string) (what stands, opaque bool, err error) {
	path := layer
	for part := range strings.SplitSeq(directory, "/") {
		path = filepath.Join(path, part) // "." for the layer itself
		info, err := os.Lstat(path)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return standsNothing, opaque, nil
		case err != nil:
			return standsNothing, opaque, err
		case !info.IsDir():
			return standsOther, opaque, nil
		}

		value := make([]byte, len(opaqueYes))
		n, err := unix.Lgetxattr(path, opaqueAttribute, value)
		if err == nil && string(value[:n]) == opaqueYes {
			opaque = true
		}
	}

	return standsDirectory, opaque, nil
}

// isWhiteout reports whether info is a 0/0 character device. Filter removes real devices from images.
func isWhiteout(info fs.FileInfo) bool {
	stat, ok := info.Sys().(*syscall.Stat_t)
	return ok && stat.Mode&unix.S_IFMT == unix.S_IFCHR && stat.Rdev == 0
}
