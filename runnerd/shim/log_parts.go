package shim

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
)

// logPartsMax bounds an instance's earlier output even while runnerd, which removes it by age and for space, is down.
const logPartsMax = 24

// LogParts returns the directories with the output that precedes an instance's FileLogOld, oldest first. Each has a
// FileLog and a FileTimes, and is named by the time of its last line in Unix nanoseconds.
func LogParts(instance string) (directories []string) {
	root := filepath.Join(instance, dirLogParts)
	entries, _ := os.ReadDir(root)
	for _, entry := range entries {
		if entry.IsDir() {
			directories = append(directories, filepath.Join(root, entry.Name()))
		}
	}

	return directories
}

// setOldAside makes FileLogOld the newest of the LogParts. If that fails, the rotation overwrites it.
func (l *boundedLog) setOldAside() {
	info, err := os.Lstat(l.path(FileLogOld))
	if err != nil {
		return
	}

	// The names stay in order even if the clock is set back.
	written := info.ModTime().UnixNano()
	parts := LogParts(l.directory)
	if len(parts) > 0 {
		newest, _ := strconv.ParseInt(filepath.Base(parts[len(parts)-1]), 10, 64)
		written = max(written, newest+1)
	}

	for _, surplus := range parts[:max(0, len(parts)+1-logPartsMax)] {
		_ = os.RemoveAll(surplus)
	}

	part := filepath.Join(l.directory, dirLogParts, fmt.Sprintf("%020d", written))
	if os.MkdirAll(part, 0o700) == nil {
		_ = os.Link(l.path(FileTimesOld), filepath.Join(part, FileTimes))
		_ = os.Link(l.path(FileLogOld), filepath.Join(part, FileLog))
	}
}
