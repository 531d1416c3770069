//go:build !linux

package instances

import (
	"os"
	"path/filepath"
)

// duplicate opens the path of one of this process's descriptors, which on macOS copies the descriptor.
func duplicate(_ int, name string) (*os.File, error) { return os.OpenFile(name, os.O_WRONLY, 0) }

func resolveLinks(name string) (string, error) { return filepath.EvalSymlinks(name) }
