package security

import (
	"errors"
	"os"
	"path/filepath"
	"slices"

	"colloid.net/cli/exit"
	"colloid.net/cli/host/launcher"
	"colloid.net/internal/audit"
)

func findJournals(directory string, helpers []string) (journals, error) {
	found := journals{}
	for _, h := range launcher.Helpers {
		path := launcher.ProgramDirectory(directory, h.Name)
		if _, err := os.Lstat(path); !errors.Is(err, os.ErrNotExist) && (len(helpers) == 0 || slices.Contains(helpers, h.Name)) {
			found[h.Name] = filepath.Join(path, audit.FileName)
		}
	}

	for _, name := range helpers {
		if !launcher.IsHelper(name) {
			return nil, exit.Errorf(exit.Usage, "%.40q is not a helper\n  Use a name such as runnerd, or --ledger for an export.", name)
		}
	}

	if len(found) < max(1, len(helpers)) {
		return nil, exit.Errorf(exit.Failed, "audit journal not found in %s\n  Run as root, or set --directory.", directory)
	}

	return found, nil
}
