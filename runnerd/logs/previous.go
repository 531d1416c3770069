package logs

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/runnerd/shim"
)

const (
	// RetentionDefault is how long logs are kept.
	RetentionDefault = 7 * 24 * time.Hour

	// previousName has a directory for each workload key. That has one for each removed instance, which is named by the
	// time of the removal in Unix nanoseconds, its Container and its digest, with hyphens between them.
	// Each of its shim.LogParts has one too.
	previousName = "previous-logs"
	// workloadBytesMax limits the retained logs of one workload. Each counts as at least logBytesMin.
	workloadBytesMax = 256 << 20
	logBytesMin      = 16 << 10
	// spared is how many workloads keep their last log on a tight disk, because it may explain a failed update.
	spared = 32
)

var logFiles = []string{shim.FileLog, shim.FileTimes, shim.FileLogOld, shim.FileTimesOld}

// Previous returns the directories with the retained logs of a workload, oldest first.
// A version other than 0 selects the instances with that digest.
func Previous(state, key string, version uint64) (directories []string, err error) {
	if _, _, ok := workload.SplitKey(key); !ok {
		return nil, fmt.Errorf("invalid workload key %.100q", key)
	}

	root := filepath.Join(state, previousName, key)
	entries, _ := os.ReadDir(root)
	for _, entry := range entries {
		if version == 0 || strings.HasSuffix(entry.Name(), fmt.Sprintf("-%016x", version)) {
			directories = append(directories, filepath.Join(root, entry.Name()))
		}
	}

	return directories, nil
}

// Container identifies the instances that Docker would run in one container, and whose logs therefore continue each other. It is
// "" for a workload that does not behave as under Docker.
type Container string

// ContainerOf returns the container of a replica. spec may be nil.
func ContainerOf(spec *workload.Spec, slot uint16) Container {
	if spec == nil || !spec.DockerCompatible {
		return ""
	}
	return Container(fmt.Sprintf("%d.%016x", slot, spec.LayerDigest()))
}

// LastContainers returns the logs of each replica's last container, among the directories of Previous.
func LastContainers(directories []string) map[Container][]string {
	found := map[Container][]string{}
	last := map[string]Container{} // by slot

	for _, directory := range directories {
		var c Container
		if fields := strings.Split(filepath.Base(directory), "-"); len(fields) == 3 {
			c = Container(fields[1])
		}

		slot, _, _ := strings.Cut(string(c), ".")
		if earlier, exists := last[slot]; exists && earlier != c {
			delete(found, earlier)
		}
		last[slot] = c
		found[c] = append(found[c], directory)
	}
	return found
}

// Retain keeps the log of an instance whose directory is about to be removed. It is best effort and ignores empty logs.
func Retain(state, key string, version uint64, c Container, instance string) {
	info, err := os.Lstat(filepath.Join(instance, shim.FileLog))
	if _, _, ok := workload.SplitKey(key); !ok || err != nil || info.Size() == 0 {
		return
	}

	directory := filepath.Join(state, previousName, key, fmt.Sprintf("%020d-%s-%016x", time.Now().UnixNano(), c, version))
	if os.MkdirAll(directory, 0o700) != nil {
		return
	}

	for _, name := range logFiles {
		_ = os.Link(filepath.Join(instance, name), filepath.Join(directory, name))
	}

	for _, part := range shim.LogParts(instance) {
		_ = os.Rename(part, filepath.Join(filepath.Dir(directory), fmt.Sprintf("%s-%s-%016x", filepath.Base(part), c, version)))
	}
}

// Prune removes the logs that were retained before a time, and the oldest of a workload that has too many. While
// isTight returns true, it goes on to remove the oldest of all. It treats the shim.LogParts of the instances, which are
// given by their directories, in the same way.
func Prune(state string, instances []string, before time.Time, isTight func() bool) {
	var earlier, last []string
	for _, instance := range instances {
		earlier = append(earlier, pruneWorkload(shim.LogParts(instance), before)...)
	}

	root := filepath.Join(state, previousName)
	workloads, _ := os.ReadDir(root)
	for _, w := range workloads {
		directories, _ := Previous(state, w.Name(), 0)
		kept := pruneWorkload(directories, before)
		if len(kept) == 0 {
			_ = os.Remove(filepath.Join(root, w.Name()))
			continue
		}

		last = append(last, kept[0])
		earlier = append(earlier, kept[1:]...)
	}

	oldestFirst := func(a, b string) int { return strings.Compare(filepath.Base(a), filepath.Base(b)) }
	slices.SortFunc(last, oldestFirst)
	earlier = append(earlier, last[:max(0, len(last)-spared)]...)
	slices.SortFunc(earlier, oldestFirst)

	for _, directory := range earlier {
		if !isTight() {
			return
		}
		_ = os.RemoveAll(directory)
	}
}

// pruneWorkload applies the limits of age and size to directories, oldest first. It returns the rest, newest first.
func pruneWorkload(directories []string, before time.Time) (kept []string) {
	var total int64
	for _, directory := range slices.Backward(directories) {
		total += max(sizeOf(directory), logBytesMin)
		digits, _, _ := strings.Cut(filepath.Base(directory), "-")
		retained, _ := strconv.ParseInt(digits, 10, 64)
		if total > workloadBytesMax || retained < before.UnixNano() {
			_ = os.RemoveAll(directory)
		} else {
			kept = append(kept, directory)
		}
	}

	return kept
}

func sizeOf(directory string) (size int64) {
	for _, name := range logFiles {
		if info, err := os.Lstat(filepath.Join(directory, name)); err == nil {
			size += info.Size()
		}
	}

	return size
}
