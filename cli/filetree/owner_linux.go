package filetree

import (
	"fmt"
	"io/fs"
	"math"
	"syscall"
)

// Owner returns the UID:GID of a file, or "" for the container's user if a container has no such IDs.
func Owner(info fs.FileInfo) string {
	stat, ok := info.Sys().(*syscall.Stat_t)
	if !ok || max(stat.Uid, stat.Gid) > math.MaxUint16 {
		return ""
	}

	return fmt.Sprintf("%d:%d", stat.Uid, stat.Gid)
}
