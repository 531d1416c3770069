package relay

import (
	"os"
	"syscall"
)

// tryLock reports whether it has locked a file until that is closed.
func tryLock(file *os.File) bool {
	return syscall.Flock(int(file.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) == nil
}
