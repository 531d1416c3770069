//go:build !linux

package filetree

import (
	"io/fs"

	"colloid.net/internal/safepath"
)

// Owner returns "" for the container's user, who also owns shared files under Docker Desktop.
func Owner(fs.FileInfo) string { return "" }

func sharedInode(fs.FileInfo) (id inode, isShared bool) { return id, false }

func attributesOf(*safepath.Handle) (map[string]string, error) { return nil, nil }
