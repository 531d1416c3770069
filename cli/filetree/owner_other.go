//go:build !linux

package filetree

import "io/fs"

// Owner returns "" for the container's user, who also owns shared files under Docker Desktop.
func Owner(fs.FileInfo) string { return "" }
