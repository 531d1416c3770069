//go:build !linux

package engine

import "io/fs"

func isDenied(string) bool { return false }

func hasNoSubdirectory(fs.FileInfo) bool { return false }
