package diskbudget

import (
	"path/filepath"

	"golang.org/x/sys/unix"
)

// Allocated returns the bytes of disk that the files matching a pattern take. It skips those that it cannot examine.
func Allocated(pattern string) (bytes int64) {
	paths, _ := filepath.Glob(pattern) // a malformed pattern matches nothing
	for _, path := range paths {
		var stat unix.Stat_t
		if unix.Lstat(path, &stat) == nil {
			bytes += stat.Blocks * 512
		}
	}
	return bytes
}
