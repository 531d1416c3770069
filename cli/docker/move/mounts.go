package move

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"time"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/movedlist"
)

// This file has the bind mounts that work under Docker, but would not as copies.

// settingsExtensions are those of the files that servers hardly ever write, although many projects mount them without :ro.
var settingsExtensions = []string{".conf", ".cnf", ".ini"}

// checkWritableFiles refuses the single files that a service may write under Docker. Their copies are read-only.
func (s *survey) checkWritableFiles() {
	for _, f := range s.project.WritableFiles {
		if s.isUnwrittenSettings(f) {
			s.warn("%s can no longer write to %s", f.Service, f.Name)
			continue
		}

		s.refuseUntil(accept.ReadOnlyFile, resolve(f.Source), "%s may write to the single file %s, which would become read-only\n"+
			"  If the service only reads the file, add :ro to its mount. Otherwise, move the file into a directory, and mount that directory.",
			f.Service, f.Name)
	}
}

// isUnwrittenSettings reports whether a file has settings, and is older than each container of its service.
func (s *survey) isUnwrittenSettings(f compose.WritableFile) bool {
	info, err := os.Stat(f.Source)
	if err != nil || !slices.Contains(settingsExtensions, filepath.Ext(f.Source)) {
		return false
	}

	containers := slices.DeleteFunc(slices.Clone(s.own), func(c engine.Container) bool { return c.Service() != f.Service })
	mayHaveWritten := func(c engine.Container) bool {
		created, err := time.Parse(time.RFC3339Nano, c.Created)
		return err != nil || !info.ModTime().Before(created)
	}
	return len(containers) > 0 && !slices.ContainsFunc(containers, mayHaveWritten)
}

// IsExpected reports whether `up` will begin to move a project, which has not been converted yet. isNamed is set by --from-docker.
// Find reports any error.
func IsExpected(ctx context.Context, s *client.Session, project *compose.Project, isNamed bool) bool {
	host, _, _ := s.LocalCell()
	list, _ := movedlist.Read(s.App.Variable)
	if host == "" || list.Project(project.Spelling) != nil {
		return false
	}
	if keys, _ := s.Members(client.ProjectOf(project)); len(keys) > 0 {
		return false
	}
	if isNamed {
		return true
	}

	docker, _ := engine.New(engine.Address(s.App.Variable), s.App.Variable, s.App.AsRoot()).Inventory(ctx)
	for _, v := range docker.Volumes {
		if v.Labels[engine.LabelProject] == project.Spelling {
			return true
		}
	}

	own := survey{project: project, docker: docker}
	own.divide()
	return len(own.own) > 0
}
