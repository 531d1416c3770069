package workload

import (
	"bytes"
	"cmp"
	"encoding/pem"
	"path"
	"slices"
	"strings"
)

// linkDepthMax bounds a chain of links to a certificate.
const linkDepthMax = 8

// fileSet holds the files of an environment by their paths.
type fileSet map[string]File

func setOf(files []File) fileSet {
	set := fileSet{}
	for _, f := range files {
		set[f.Path] = f
	}
	return set
}

// keepCertificates gives e each present file that holds a PEM certificate or key, and each link to one, because the old ones may
// have expired. It adds no mount. It returns the paths that this has changed.
func (e *Environment) keepCertificates(present *Environment) (kept []string) {
	own, newer := setOf(e.Files), setOf(present.Files)
	for _, f := range present.Files {
		old, exists := own[f.Path]
		isSame := exists && old.Type() == f.Type() && bytes.Equal(old.Content, f.Content)
		if isSame || old.Type() == ModeDirectory || !newer.leadsToPEM(f) {
			continue
		}

		if own.makeDirectory(path.Dir(f.Path), newer) || (exists && f.Type() != ModeLink) {
			own[f.Path] = f
			kept = append(kept, f.Path)
		}
	}

	e.Files = e.Files[:0]
	for _, f := range own {
		e.Files = append(e.Files, f)
	}
	slices.SortFunc(e.Files, func(a, b File) int { return cmp.Compare(a.Path, b.Path) })
	return kept
}

// makeDirectory reports whether the set has a directory. If it has only one above that, it takes the rest from another set.
func (s fileSet) makeDirectory(at string, from fileSet) bool {
	if f, exists := s[at]; exists {
		return f.Type() == ModeDirectory
	}
	if from[at].Type() != ModeDirectory || !s.makeDirectory(path.Dir(at), from) {
		return false
	}

	s[at] = from[at]
	return true
}

// leadsToPEM reports whether a file holds a PEM certificate or key, or is a link to such a file of the set.
func (s fileSet) leadsToPEM(f File) bool {
	for depth := 0; f.Type() == ModeLink && depth < linkDepthMax; depth++ {
		target := string(f.Content)
		if !path.IsAbs(target) {
			target = path.Join(path.Dir(f.Path), target)
		}
		f = s[path.Clean(target)]
	}

	for block, rest := pem.Decode(f.Content); block != nil; block, rest = pem.Decode(rest) {
		if strings.HasSuffix(block.Type, "CERTIFICATE") || strings.HasSuffix(block.Type, " KEY") {
			return true
		}
	}
	return false
}
