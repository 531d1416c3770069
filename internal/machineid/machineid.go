// Package machineid ties a helper's keys to the machine that created them, so that a host that boots from a copy of another's disk
// does not pass for that host. Like meshd, it tells machines apart by machine-id(5).
package machineid

import (
	"bytes"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"colloid.net/internal/safepath"
)

// source is a variable for tests.
var source = "/etc/machine-id"

// SetAsideIfCopied moves the files that make up one identity into a subdirectory, if they were last used on another machine. The
// caller then finds them missing, and creates new ones. The files are name and those that match the patterns.
func SetAsideIfCopied(directory, name string, patterns ...string) error {
	current, _ := os.ReadFile(source) // a machine without an ID cannot notice a copy
	marker := filepath.Join(directory, "machine-id."+name)
	recorded, _ := os.ReadFile(marker) // it is missing at the first start
	if len(current) == 0 || bytes.Equal(bytes.TrimSpace(current), bytes.TrimSpace(recorded)) {
		return nil
	}

	if len(recorded) > 0 {
		aside := filepath.Join(directory, "copied-"+time.Now().UTC().Format("20060102T150405Z"))
		slog.Warn("the state was copied from another machine, so this helper gets a new identity", "file", name, "old_files", aside)
		if err := move(directory, aside, append(patterns, name)); err != nil {
			return fmt.Errorf("set aside %s, which was copied from another machine: %w", name, err)
		}
	}

	// A full disk must not keep the helper from starting. Its next start tries again.
	if err := safepath.WriteFile(marker, current, 0o600); err != nil {
		slog.Warn("cannot record the machine's ID", "error", err)
	}
	return nil
}

func move(from, to string, patterns []string) error {
	entries, err := os.ReadDir(from)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(to, 0o700); err != nil {
		return err
	}

	for _, pattern := range patterns {
		for _, entry := range entries {
			if matches, _ := filepath.Match(pattern, entry.Name()); !matches {
				continue
			}
			if err := os.Rename(filepath.Join(from, entry.Name()), filepath.Join(to, entry.Name())); err != nil {
				return err
			}
		}
	}

	return safepath.SyncDirectory(from)
}
