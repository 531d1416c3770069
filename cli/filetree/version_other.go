//go:build !linux

package filetree

import (
	"io/fs"
	"time"
)

// Versions returns the zero Version for each entry, because only Linux promises that its times show every change.
func (d *Data) Versions(entries []Entry, _ time.Time) []Version { return make([]Version, len(entries)) }

// ChangeTime returns a file's modification time.
func ChangeTime(info fs.FileInfo) time.Time { return info.ModTime() }

// DataSize returns the size of a regular file.
func DataSize(info fs.FileInfo) int64 { return info.Size() }
