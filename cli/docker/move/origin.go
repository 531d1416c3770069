package move

import (
	"cmp"
	"context"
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
	"colloid.net/cli/filetree"
	"colloid.net/internal/cmdline"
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

// checkLabels refuses a directory that an image may have chosen. A container inherits its image's labels, so one of `docker run` can
// pose as a Compose project in /, and all files of the host would then be that project's own.
func (set *Set) checkLabels(ctx context.Context, o origin, containers []engine.Container) error {
	isAllowed := func(allowed string) bool { return filetree.Contains(allowed, o.Directory) }
	if o.Directory == "" || slices.ContainsFunc(set.first().Allowed, isAllowed) {
		return nil
	}

	for _, c := range containers {
		if c.Image == "" || c.Config.Labels[engine.LabelDirectory] != o.Directory {
			continue
		}

		image, err := set.docker.Image(ctx, c.Image)
		if err != nil {
			return err
		}

		var doubt string
		switch {
		case image == nil:
			doubt = "Docker no longer has the image of " + c.Name + ", which may have chosen"
		case image.Config.Labels[engine.LabelDirectory] == o.Directory:
			doubt = "the image of " + c.Name + " has chosen"
		default:
			continue
		}
		return fmt.Errorf("%s the project's directory %s\n  If you have started the project there, and its containers may have any file in that directory, add %s.",
			doubt, o.Directory, cmdline.Format("--allow-path %s", o.Directory))
	}
	return nil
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
		if outside := m.filesOutside(o); len(outside) > 0 {
			lines = append(lines, m.Project.Spelling+" also uses, outside its directory: "+strings.Join(outside, ", "))
		}
	}
	return lines
}

// filesOutside returns the further paths that the project reads outside its directory. In a checkout, those need no consent.
func (m *Move) filesOutside(o *origin) []string {
	paths := m.Project.Sources().Admitted()
	for _, d := range m.Workloads {
		for _, c := range d.Copies {
			paths = append(paths, cmp.Or(c.Resolved, c.Source))
		}
	}

	directory, named := resolve(o.Directory), slices.Concat(o.Files, o.EnvFiles)
	slices.Sort(paths)
	return slices.DeleteFunc(slices.Compact(paths), func(path string) bool { return workload.IsWithin(path, directory) || slices.Contains(named, path) })
}
