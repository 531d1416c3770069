package client

import (
	"cmp"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"github.com/spf13/cobra"

	"colloid.net/cli/compose"
	"colloid.net/cli/exit"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
)

// ProjectFlags are the flags with which Docker Compose selects a project.
type ProjectFlags struct {
	Files, Profiles, EnvFiles []string
	Name                      string
}

// namesProject reports whether the operator has chosen the project, and not left that to the working directory.
func (f ProjectFlags) namesProject() bool { return len(f.Files) > 0 || f.Name != "" }

// InProject adds the [ProjectFlags] to a command that acts on deployed services, and returns the command.
func (a *App) InProject(command *cobra.Command) *cobra.Command {
	set := command.Flags()
	shorthand := "f"
	if set.ShorthandLookup(shorthand) != nil { // as in logs, where -f names a file only before the command
		shorthand = ""
	}

	set.StringArrayVarP(&a.Project.Files, "file", shorthand, nil, "Compose file; may be repeated")
	set.StringVarP(&a.Project.Name, "project-name", "p", "", "Compose project name (default: from the file or its directory)")
	set.StringArrayVar(&a.Project.Profiles, "profile", nil, "Compose profile to enable; may be repeated")
	set.StringArrayVar(&a.Project.EnvFiles, "env-file", nil, "Compose variables file (default .env); may be repeated")

	run := command.RunE
	command.RunE = func(command *cobra.Command, arguments []string) error {
		if a.Project.namesProject() || len(a.Project.EnvFiles) > 0 {
			if _, err := a.LocalProject(); err != nil {
				return err
			}
		}
		return run(command, arguments)
	}
	return command
}

// LocalProject is the project that the flags or the working directory select.
type LocalProject struct {
	Name string           // "" if there is none
	File *compose.Project // nil if only the name is known
}

// localProject caches the result of App.LocalProject.
type localProject struct {
	once  sync.Once
	value LocalProject
	err   error
}

// LocalProject returns the selected project. Only the names in its file may be used, because the operator is not asked for consent.
func (a *App) LocalProject() (LocalProject, error) {
	p := &a.project
	p.once.Do(func() {
		if a.Variable(cmdline.EnvironmentNoProject) != "" {
			return
		}

		p.value.File, p.err = a.readProject()
		p.value.Name = compose.NativeName(cmp.Or(a.Project.Name, a.Variable("COMPOSE_PROJECT_NAME")))
		if p.value.File != nil {
			p.value.Name = p.value.File.Name
		}
	})
	return p.value, p.err
}

func (a *App) readProject() (project *compose.Project, err error) {
	f := a.Project
	o := compose.Options{Files: f.Files, Name: f.Name, Profiles: f.Profiles, EnvFiles: f.EnvFiles, Discovered: len(f.Files) == 0}
	o.Sources = a.ProjectFiles(filepath.Dir(cmp.Or(f.Files...)), Consent{})

	// A regular file outside the project is read, but an error must not quote it.
	usesOutside := false
	o.Sources.Consent = func(path string) error {
		usesOutside = true
		if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
			return fs.ErrInvalid
		}
		return nil
	}

	if o.Discovered {
		o.Files, err = compose.DefaultFiles(f.EnvFiles, o.Sources)
	} else if slices.Contains(o.Files, "-") {
		o.Input, err = a.ReadInput("-")
	}
	if err == nil && len(o.Files) > 0 {
		project, err = compose.Open(o)
	}

	switch {
	case err == nil:
		return project, nil
	case o.Discovered && f.Name != "": // the name is enough, and the file here may belong to another project
		return nil, nil
	case usesOutside:
		return nil, exit.Errorf(exit.Usage, "the project cannot be read: see `colloid config`")
	}
	return nil, exit.Errorf(exit.Usage, "%w", err)
}

// NeedProject is like LocalProject, but fails if there is no project.
func (a *App) NeedProject() (LocalProject, error) {
	project, err := a.LocalProject()
	if err == nil && project.Name == "" {
		err = exit.Errorf(exit.Usage, "this directory has no compose.yaml\n  Select a project with -f FILE or -p PROJECT before the command.")
	}
	return project, err
}

// Announce prints the project and the cluster that a command is about to change. The operator has named neither, and may
// expect the command to act on this machine, as Docker Compose does.
func (a *App) Announce(project string) {
	cluster := "this machine's cluster"
	switch target, _ := a.Target(); { // the first request reports an error
	case target == nil:
	case target.Name != "":
		cluster = "cluster " + target.Name
	default:
		cluster = fmt.Sprint("the cluster of ", target.Cells[0])
	}
	a.TalkOnce("project %s on %s", project, cluster)
}

// Qualify returns the workload's name for a service of the selected project: shop-web for web. A service wins over a workload
// or a project of the same name. Any other name is returned unchanged, unless flags confine the command to the project.
func (s *Session) Qualify(name string) string {
	if name == "" || isWorkload(name) {
		return name
	}

	project, err := s.App.LocalProject()
	if err != nil {
		s.App.TalkOnce("warning: cannot tell whether %s is a service: %v", name, err)
	}
	if err != nil || project.Name == "" {
		return name
	}

	full := compose.NativeName(project.Name + "-" + name)
	switch {
	case project.File == nil || project.File.Defines(full):
		return full
	case project.File.Defines(name):
		return name
	case s.App.Project.namesProject() || s.isMember(project.Name, full): // the file may have had that service earlier
		return full
	}
	return name
}

// isMember reports whether a project has a workload with a name. The caller's own request reports a problem with the host.
func (s *Session) isMember(project, name string) bool {
	return slices.ContainsFunc(WorkloadKinds, func(kind workload.Kind) bool {
		stored, err := s.Get(workload.Key(kind, name))
		return err == nil && slices.ContainsFunc(SpecsIn(stored), func(spec *workload.Spec) bool { return spec.Project == project })
	})
}

// Select returns the distinct keys of the named workloads and projects or, without names, those of the selected project.
func (s *Session) Select(names []string) (all []string, err error) {
	if len(names) == 0 {
		project, err := s.App.NeedProject()
		if err != nil {
			return nil, err
		}

		all, err = s.Members(project.Name)
		if err == nil && len(all) == 0 {
			err = NotDeployed(project.Name)
		}
		return all, err
	}

	for _, name := range names {
		keys, err := s.Keys(name)
		if err != nil {
			return nil, err
		}
		all = append(all, keys...)
	}

	slices.Sort(all)
	return slices.Compact(all), nil
}

// Members returns the keys of a project's workloads, sorted. The jobs of `colloid run` are not among them.
func (s *Session) Members(project string) (keys []string, err error) {
	registers, err := s.ReadAll()
	if err != nil {
		return nil, err
	}

	isMember := func(spec *workload.Spec) bool { return spec.Project == project && spec.Client == "" }
	for _, stored := range registers.All() {
		if slices.ContainsFunc(SpecsIn(stored), isMember) {
			keys = append(keys, stored.Key)
		}
	}

	slices.Sort(keys)
	return keys, nil
}

// NotDeployed returns the error for a project of which the cluster has no workload.
func NotDeployed(project string) error {
	return exit.Errorf(exit.Failed, "project %s is not deployed on this cluster\n  Deploy it with `colloid up -d`.", project)
}

// IsEnabled reports whether a member of the selected project is a service of an enabled profile. All are if the project was
// selected only by its name, because the file in the working directory may then be that of another project.
func (a *App) IsEnabled(key string) bool {
	project, _ := a.LocalProject()
	hasOnlyName := a.Project.Name != "" && len(a.Project.Files) == 0
	return project.File == nil || hasOnlyName || project.File.ServiceOf(NameOf(key)) != ""
}
