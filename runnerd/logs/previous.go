package logs

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/ipc/attach"
	"colloid.net/runnerd/shim"
)

const (
	previousName = "previous-logs"
	previousMax  = 32 // workloads
	// olderUnneeded is the size of the current log file above which the rotated one is not retained.
	olderUnneeded = 1 << 20
)

// Previous returns the directory with the log that Retain last kept for a workload.
func Previous(state, key string) (string, error) {
	if _, _, ok := workload.SplitKey(key); !ok {
		return "", fmt.Errorf("invalid workload key %.100q", key)
	}
	directory := filepath.Join(state, previousName, key)
	if _, err := os.Stat(directory); err != nil {
		return "", errors.New(attach.NoPreviousLog)
	}
	return directory, nil
}

// Retain keeps the log of an instance whose directory is about to be removed. It replaces the workload's earlier
// retained log and evicts the oldest ones beyond 32. It is best effort and ignores empty logs.
func Retain(state, key, instance string) {
	info, err := os.Lstat(filepath.Join(instance, shim.FileLog))
	if _, _, ok := workload.SplitKey(key); !ok || err != nil || info.Size() == 0 {
		return
	}

	root := filepath.Join(state, previousName)
	directory := filepath.Join(root, key)
	if os.RemoveAll(directory) != nil || os.MkdirAll(directory, 0o700) != nil {
		return
	}

	names := []string{shim.FileLog, shim.FileTimes}
	if info.Size() < olderUnneeded {
		names = append(names, shim.FileLogOld, shim.FileTimesOld)
	}

	for _, name := range names {
		_ = os.Link(filepath.Join(instance, name), filepath.Join(directory, name))
	}

	entries, _ := os.ReadDir(root)
	var kept []os.FileInfo
	for _, entry := range entries {
		if info, err := entry.Info(); err == nil {
			kept = append(kept, info)
		}
	}

	slices.SortFunc(kept, func(a, b os.FileInfo) int { return b.ModTime().Compare(a.ModTime()) })
	for _, old := range kept[min(len(kept), previousMax):] {
		_ = os.RemoveAll(filepath.Join(root, old.Name()))
	}
}
