package images

import (
	"io"
	"os"
	"runtime"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/workload"
)

// spoolDirectory returns the directory for temporary copies of images. On Linux, /tmp is often in memory and too small for one.
// That also holds for a TMPDIR below it, which PAM may have set.
func spoolDirectory(a *client.App) string {
	if runtime.GOOS != "linux" {
		return os.TempDir()
	}

	if chosen := a.Variable("TMPDIR"); chosen != "" && !workload.IsWithin(chosen, "/tmp") {
		return chosen
	}
	return "/var/tmp"
}

// spool returns a temporary file with the bytes that fill writes, and a function that removes it.
func spool(a *client.App, fill func(io.Writer) error) (file *os.File, remove func(), err error) {
	file, err = os.CreateTemp(spoolDirectory(a), "colloid-image-")
	if err != nil {
		return nil, nil, exit.Errorf(exit.Failed, "%w\n  Set TMPDIR to a writable directory outside /tmp.", err)
	}

	// Unlinking the file now leaves nothing behind after an interrupt. Windows refuses that while it is open.
	unlinked := os.Remove(file.Name()) == nil
	remove = func() {
		file.Close()
		if !unlinked {
			_ = os.Remove(file.Name())
		}
	}

	err = fill(file)
	if err == nil {
		_, err = file.Seek(0, io.SeekStart)
	}
	if err != nil {
		remove()
		return nil, nil, exit.Errorf(exit.Failed, "%w", err)
	}

	return file, remove, nil
}
