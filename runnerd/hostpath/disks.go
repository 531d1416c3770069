package hostpath

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"colloid.net/internal/hostaccess"
	"colloid.net/internal/workload"
	"colloid.net/runnerd/record"
)

// A disk that is not mounted leaves a directory behind, on which a service would start without its data. So for each path
// that has been on another file system than the root, the directory disks/HASH has these records:
//
//	disk           the mount point of the path's file system
//	FILES-DIGEST   for each service that mounts the path, its counters at its last launch; see workload.Spec.Recreate

// NotMounted means that a path is not on the file system on which it was at its last use.
type NotMounted struct{ Path, MountPoint string }

func (e *NotMounted) Error() string {
	if e.Path == e.MountPoint {
		return fmt.Sprintf("%s was a mount point, but nothing is mounted there now", e.Path)
	}
	return fmt.Sprintf("%s was on the file system at %s, but nothing is mounted there now", e.Path, e.MountPoint)
}

// checkDisk returns a NotMounted error until the file system of a path is back, or the service has been recreated without it.
// source is the path without links.
func (f *Finder) checkDisk(r Request, source string) error {
	if r.Spec == nil || r.Share != "" { // a share has a check of its own
		return nil
	}

	table, err := hostaccess.LocalMounts()
	if err != nil {
		return err
	}

	directory := filepath.Join(f.State, "disks", fmt.Sprintf("%x", sha256.Sum256([]byte(r.Path))))
	diskFile := filepath.Join(directory, "disk")
	disk, err := record.Load(diskFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	before, now := disk.Get("point"), table.Of(source).Point
	if before == "" && now == "/" {
		return nil
	}

	serviceFile := filepath.Join(directory, fmt.Sprintf("%x", r.Spec.FilesDigest(r.Key)))
	last, err := record.Load(serviceFile)
	isRecreated := err == nil && r.Spec.IsRecreatedSince(uint8(last.Uint("generation")), uint8(last.Uint("recreation")))

	var missing error
	wasBelowMountPoint := before != "" && workload.IsWithin(source, before)
	isUncovered := wasBelowMountPoint && before != now && workload.IsWithin(before, now)
	if isUncovered && !isRecreated {
		missing, now = &NotMounted{Path: r.Path, MountPoint: before}, before
	}

	counters := record.Record{}
	counters.SetUint("generation", uint64(r.Spec.Generation))
	counters.SetUint("recreation", uint64(r.Spec.Recreation))

	// A full state directory has an alarm of its own, and must not keep a service from starting.
	err = errors.Join(saveIfChanged(diskFile, record.Record{"point": {now}}), saveIfChanged(serviceFile, counters))
	if err != nil {
		slog.Warn("cannot record the file system of a path", "path", r.Path, "error", err)
	}
	return missing
}

func saveIfChanged(path string, r record.Record) error {
	if present, _ := os.ReadFile(path); bytes.Equal(present, r.Encode()) {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return record.Save(path, r)
}
