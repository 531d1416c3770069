//go:build !unix

package client

import (
	"io/fs"
	"os"
)

func ownerOf(fs.FileInfo) (user, group int) { return 0, 0 }

// isLockedByOther reports false, because this system cannot lock a directory.
func isLockedByOther(*os.File) bool { return false }
