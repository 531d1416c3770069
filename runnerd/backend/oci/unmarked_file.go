package oci

import (
	"os"
	"strings"

	"colloid.net/internal/workload"
)

// isUnmarkedFile reports whether a volume stands for a file although its spec does not say so, as no spec of format 1 does. Such a
// volume was filled, and has nothing but [workload.SingleFile].
//
// A container can give an empty directory the same content. The volume therefore stays a directory where the image has one, on which
// no file could be mounted.
func isUnmarkedFile(volume string, v workload.Volume, rootfs string) bool {
	if v.AwaitData == 0 {
		return false
	}

	directory, err := openDirectory(volume)
	if err != nil {
		return false
	}
	defer directory.Close()

	entries, _ := directory.ReadDir(2) // an unreadable directory has none
	return len(entries) == 1 && entries[0].Name() == workload.SingleFile && !hasDirectory(rootfs, v.MountPath)
}

// hasDirectory reports whether a path is a directory in an image.
func hasDirectory(rootfs, path string) bool {
	root, err := os.OpenRoot(rootfs)
	if err != nil {
		return false
	}
	defer root.Close()

	info, err := root.Stat(strings.TrimPrefix(path, "/"))
	return err == nil && info.IsDir()
}
