//go:build !linux

package relay

import "os"

// tryLock locks nothing, because cells run only on Linux.
func tryLock(*os.File) bool { return true }
