package oci

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"
)

// Once a replica has run on another host, its layer here holds an older state, such as a list of users from before one was
// removed. The replica then starts from its image. The older files stay inside the layer's directory, and go with it.
const (
	// usedName is a directory in a layer whose modification time is that of the layer's last mount. An earlier version has made
	// the layers that lack it. Their services may count on finding them again, so they are never left.
	usedName   = "used"
	leftPrefix = "left-" // and the time of usedName
)

// leaveIfOutdated prepares a layer for a mount, and sets its files aside if they were last mounted before ranElsewhere. It can
// be repeated after a crash at any point.
func leaveIfOutdated(layer string, ranElsewhere uint64) error {
	files, used := filepath.Join(layer, filesName), filepath.Join(layer, usedName)
	if !exists(files) {
		if err := os.MkdirAll(used, 0o700); err != nil {
			return err
		}
	}

	info, err := os.Stat(used)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}

	const timeMax = 1 << 33 // os.Chtimes counts nanoseconds
	lastUse, elsewhere := info.ModTime().Unix(), int64(min(ranElsewhere, timeMax))
	if lastUse < elsewhere && exists(files) {
		if err := os.RemoveAll(filepath.Join(layer, fileCreated)); err != nil {
			return err
		}
		if err := os.Rename(files, filepath.Join(layer, fmt.Sprint(leftPrefix, lastUse))); err != nil {
			return err
		}
	}

	// The other host's clock may be ahead, and the same news must not leave the new files too.
	return os.Chtimes(used, time.Time{}, time.Unix(max(lastUse, elsewhere, time.Now().Unix()), 0))
}

// lastLeft returns the directory of the newest files that have been set aside in a layer, or "". Mount points and other
// empty files do not count, because every layer has some.
func lastLeft(layer string) (found string) {
	for _, left := range glob(layer, leftPrefix+"*/upper") {
		_ = filepath.WalkDir(left, func(_ string, entry fs.DirEntry, err error) error {
			if err != nil || !entry.Type().IsRegular() {
				return nil
			}
			if info, err := entry.Info(); err != nil || info.Size() == 0 {
				return nil
			}

			found = left
			return fs.SkipAll
		})
	}
	return found
}
