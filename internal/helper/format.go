package helper

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// A release that stores something in a helper's directory that its predecessors would misread first writes a higher
// number to formatFile. Without that file the directory has format 1.
const (
	formatFile      = "format"
	formatSupported = "1"
	formatSizeMax   = 16
)

// checkFormat refuses the state directory of a newer release. After a downgrade, a helper would otherwise take files
// that it cannot parse for damaged ones, and repair or discard them.
func checkFormat(directory string) error {
	file, err := os.OpenFile(filepath.Join(directory, formatFile), os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}

	var text []byte
	if err == nil {
		defer file.Close()
		text, err = io.ReadAll(io.LimitReader(file, formatSizeMax))
	}
	if err != nil {
		return fmt.Errorf("read the format of the state directory: %w", err)
	}
	if format := strings.TrimSpace(string(text)); format != formatSupported {
		return fmt.Errorf("%w: %s has format %q, but this release supports only %s: install the newer release again",
			ErrMisconfigured, directory, format, formatSupported)
	}

	return nil
}
