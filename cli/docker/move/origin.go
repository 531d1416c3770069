package move

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/docker/engine"
	"colloid.net/internal/workload"
)

// origin says how to load a project that the command does not name. All paths are absolute.
type origin struct {
	Directory string   `json:"directory"`
	Files     []string `json:"files"`
	EnvFiles  []string `json:"env_files,omitempty"`
	Services  []string `json:"services"` // their profiles are enabled
}

// originOf reads the labels of a project's containers. Those differ if only some were created with a further file.
func originOf(containers []engine.Container) (o origin) {
	for _, c := range containers {
		o.Services = with(o.Services, c.Service())
		directory := c.Config.Labels[engine.LabelDirectory]
		if files := pathsIn(directory, c.Config.Labels[engine.LabelFiles]); len(files) > len(o.Files) {
			o.Directory, o.Files, o.EnvFiles = directory, files, pathsIn(directory, c.Config.Labels[engine.LabelEnvFiles])
		}
	}
	return o
}

// pathsIn splits a label. Compose 1 has written paths that are relative to the project's directory.
func pathsIn(directory, label string) (paths []string) {
	for path := range strings.FieldsFuncSeq(label, func(r rune) bool { return r == ',' }) {
		if !filepath.IsAbs(path) {
			path = filepath.Join(directory, path)
		}
		paths = append(paths, path)
	}
	return paths
}

// origin returns how the project has been loaded.
func (m *Move) origin() *origin {
	absolute := func(names []string) (paths []string) {
		for _, name := range names {
			path, _ := filepath.Abs(name) // the loader has found the working directory
			paths = append(paths, path)
		}
		return paths
	}

	model := m.Project.Model()
	return &origin{model.WorkingDir, absolute(m.Project.Files), absolute(m.EnvFiles), slices.Sorted(maps.Keys(model.Services))}
}

// open returns the move of a further project. It gets the command's consents, but neither its variables nor --force.
func (set *Set) open(name string, o origin) (*Move, error) {
	first := set.first()
	project, err := o.load(set.app, name, first.Allowed)
	if err != nil {
		return nil, err
	}

	r, err := first.Prepare(project)
	if err != nil {
		return nil, err
	}

	r.EnvFiles, r.Confirmed, r.LinkDocker = o.EnvFiles, first.Confirmed, first.LinkDocker
	r.Attaches = first.Attaches
	m := set.newMove(r)
	m.host = first.host
	return m, nil
}

// load reads the project. An image can set a label that Compose leaves out, so no file outside the directory is read without consent.
func (o origin) load(a *client.App, name string, allowed []string) (*compose.Project, error) {
	if len(o.Files) == 0 || !filepath.IsAbs(o.Directory) {
		return nil, errors.New("Docker does not know its Compose files")
	}

	sources := a.ProjectFiles(o.Directory, client.Consent{Paths: allowed, MayAsk: true})
	for _, file := range slices.Concat(o.Files, o.EnvFiles) {
		if _, err := os.Stat(file); err != nil {
			return nil, fmt.Errorf("its files are not on this host, or not readable: %w", err)
		}

		if actual := resolve(file); !workload.IsWithin(actual, resolve(o.Directory)) {
			if err := sources.Consent(actual); err != nil {
				return nil, err
			}
		}
		if err := sources.Admit(file); err != nil {
			return nil, err
		}
	}

	return a.LoadProject(compose.Options{
		Name: name, Directory: o.Directory, Files: o.Files, EnvFiles: o.EnvFiles, Services: o.Services,
		Sources: sources, Discovered: true, IgnoresEnvironment: true, Build: true,
	}, allowed)
}

// describeFiles returns the plan's lines about the files of each member, which only Docker's labels may have named.
func (set *Set) describeFiles() (lines []string) {
	for _, m := range set.members {
		o := m.origin()
		lines = append(lines, m.Project.Spelling+": "+strings.Join(slices.Concat(o.Files, o.EnvFiles), ", "))
	}
	return lines
}
