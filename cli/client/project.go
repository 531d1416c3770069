package client

import (
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"

	"colloid.net/cli/compose"
	"colloid.net/ipc/api"
)

// Qualify returns the workload's name for a service of the Compose project in the working directory: shop-web for web.
// It returns any other name unchanged. So it does one that a workload or project has, which therefore means the same
// in every directory.
func (s *Session) Qualify(name string) string {
	if name == "" || strings.Contains(name, ".") {
		return name
	}

	// Only the names of the services are used, so a regular file needs no consent. An error must not quote it, though.
	sources, usesOutside := s.App.ProjectFiles(".", Consent{}), false
	sources.Consent = func(path string) error {
		usesOutside = true
		if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
			return fs.ErrInvalid
		}
		return nil
	}

	files, err := compose.DefaultFiles(nil, sources)
	if err != nil || len(files) == 0 {
		return name
	}

	isNamed := func(w api.WorkloadStatus) bool { return NameOf(w.Key) == name || w.Project == name }
	isTaken, err := Agree(s, name, func(host *Session) (bool, error) {
		status, err := host.Status(false)
		return slices.ContainsFunc(status.Workloads, isNamed), err
	})
	if err != nil || isTaken {
		return name // the caller's own request reports a problem with the cell
	}

	project, err := compose.Open(compose.Options{Files: files, Discovered: true, Sources: sources})
	if err != nil && usesOutside {
		err = errors.New("the project cannot be read: see `colloid convert`")
	}
	if err != nil {
		s.App.Talk("warning: cannot tell whether %s is a service: %v", name, err)
		return name
	}
	if full := project.WorkloadName(name); project.Defines(full) {
		return full
	}

	return name
}
