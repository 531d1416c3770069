//go:build !linux

package filetree

import (
	"io/fs"
	"os"
	"time"
)

// Versions gives each entry the zero Version, because only Linux promises that its times show every change.
func (d *Data) Versions(time.Time) func(Entry) Version {
	return func(Entry) Version { return Version{} }
}

// HasVersions returns false.
func (d *Data) HasVersions() bool { return false }

// SkipHole returns offset, so that holes are read as zeros.
func SkipHole(_ *os.File, _ fs.FileInfo, offset int64) int64 { return offset }

// ChangeTime returns a file's modification time.
func ChangeTime(info fs.FileInfo) time.Time { return info.ModTime() }

// DataSize returns the size of a regular file.
func DataSize(info fs.FileInfo) int64 { return info.Size() }
