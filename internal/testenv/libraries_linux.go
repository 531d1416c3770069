package testenv

import (
	"bytes"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// ReadWithLibraries reads files and directory trees of this machine, and the shared libraries that they need, for use in an
// image. The keys are the files' paths without the leading slash. Symbolic links to files become copies.
func ReadWithLibraries(paths ...string) (map[string]string, error) {
	content := map[string]string{}
	add := func(path string) (isELF bool) {
		if _, done := content[path[1:]]; done {
			return false
		}

		data, err := os.ReadFile(path)
		if err != nil {
			return false // a directory or a dangling link
		}

		content[path[1:]] = string(data)
		return bytes.HasPrefix(data, []byte("\x7fELF"))
	}

	visit := func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !add(path) {
			return err
		}

		libraries, _ := exec.Command("ldd", path).Output() // fails for static binaries
		for word := range strings.FieldsSeq(string(libraries)) {
			if strings.HasPrefix(word, "/") {
				add(filepath.Clean(word))
			}
		}

		return nil
	}

	for _, root := range paths {
		if err := filepath.WalkDir(root, visit); err != nil {
			return nil, err
		}
	}

	return content, nil
}
