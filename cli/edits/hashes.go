package edits

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"

	"colloid.net/cli/plan"
	"colloid.net/internal/workload"
)

// hashes describes the files of a copy by their paths in the container, as [plan.Copy.Files] does. Each value has the file's type and
// a hash of its content, and then, after a space, its mode and owner. A missing file has the empty value.
type hashes map[string]string

func hashesOf(c plan.Copy, files []workload.File) hashes {
	all := hashes{}
	for _, f := range files {
		rights := fmt.Sprintf("%o %s", f.Mode&0o777, f.Owner)
		if c.HasOwnMode {
			rights = ""
		}
		all[f.Path] = fmt.Sprintf("%o:%x %s", f.Type(), sha256.Sum256(f.Content), rights)
	}
	return all
}

// content leaves out a file's mode and owner, which differ between machines.
func (h hashes) content(path string) string {
	content, _, _ := strings.Cut(h[path], " ")
	return content
}

func (h hashes) isDirectory(path string) bool {
	return strings.HasPrefix(h[path], fmt.Sprintf("%o:", workload.ModeDirectory))
}

// differences returns the paths at which two sets have different files, or only one has any.
func (h hashes) differences(other hashes) (paths []string) {
	for path := range h {
		if h[path] != other[path] {
			paths = append(paths, path)
		}
	}
	for path := range other {
		if h[path] == "" {
			paths = append(paths, path)
		}
	}
	return paths
}

func (h hashes) hasContentOf(other hashes) bool {
	return !slices.ContainsFunc(h.differences(other), func(path string) bool { return h.content(path) != other.content(path) })
}

// with returns a set in which some paths have their values of another set.
func (h hashes) with(other hashes, paths []string) hashes {
	next := hashes{}
	maps.Copy(next, h)
	for _, path := range paths {
		next[path] = other[path]
		if next[path] == "" {
			delete(next, path)
		}
	}
	return next
}

// NoteFiles records the files that a copy has.
func NoteFiles(c *plan.Copy, files []workload.File) {
	c.Files, c.Hash = hashesOf(*c, files), wholeHash(*c, files)
}

// noHash is a [plan.Copy.Hash] that matches no files. The empty one stands for whichever files are deployed.
const noHash = "none"

// wholeHash identifies all files of a copy, in any order. Records of format 3 have nothing else, so the result must never change.
func wholeHash(c plan.Copy, files []workload.File) string {
	sum := sha256.New()
	for _, f := range slices.SortedFunc(slices.Values(files), func(a, b workload.File) int { return strings.Compare(a.Path, b.Path) }) {
		if c.HasOwnMode {
			f.Mode, f.Owner = 0, ""
		}

		fmt.Fprintf(sum, "%q %o %q %d\n", f.Path, f.Mode, f.Owner, len(f.Content))
		sum.Write(f.Content)
	}
	return fmt.Sprintf("%x", sum.Sum(nil))
}
