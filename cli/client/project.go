package client

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"github.com/spf13/cobra"

	"colloid.net/cli/compose"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
)

// ProjectFlags are the flags with which Docker Compose selects a project.
type ProjectFlags struct {
	Files, Profiles, EnvFiles []string
	Name, Directory           string
}

// NamesProject reports whether the operator has chosen the project, and not left that to the working directory.
func (f ProjectFlags) NamesProject() bool {
	return len(f.Files) > 0 || f.Name != "" || f.Directory != ""
}

// HasOnlyName reports whether -p alone selects the project. The file in the working directory may then be that of another.
func (f ProjectFlags) HasOnlyName() bool {
	return f.Name != "" && len(f.Files) == 0 && f.Directory == ""
}

// ProjectDirectoryHelp describes --project-directory.
const ProjectDirectoryHelp = "directory to which the Compose files' paths are relative (default: that of the first file)"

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
	set.StringVar(&a.Project.Directory, "project-directory", "", ProjectDirectoryHelp)

	run := command.RunE
	command.RunE = func(command *cobra.Command, arguments []string) error {
		a.project.hasFlags = true
		if a.Project.NamesProject() || len(a.Project.EnvFiles) > 0 {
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
	Name     string           // "" if there is none
	Spelling string           // the name as the operator has written it
	File     *compose.Project // nil if only the name is known
}

// ProjectOf returns the project of a Compose file.
func ProjectOf(file *compose.Project) LocalProject {
	return LocalProject{Name: file.Name, Spelling: file.Spelling, File: file}
}

// ProjectNamed returns the project that only its name selects.
func ProjectNamed(spelling string) LocalProject {
	return LocalProject{Name: compose.NativeName(spelling), Spelling: spelling}
}

// CheckSpelling fails if a workload belongs to a project whose name differs from this one's only outside the cluster, as my_app
// does from my-app. Under Docker, those are two projects.
func (p LocalProject) CheckSpelling(spec *workload.Spec) error {
	other := spec.WrittenProject()
	if spec.Project != p.Name || other == p.Spelling {
		return nil
	}

	return exit.Errorf(exit.Usage, "the name %s belongs to the project %s, and not to %s, so nothing was changed\n"+
		"  If you mean that project, repeat the command with -p %[2]s. Otherwise give your project another name.", p.Name, other, p.Spelling)
}

// localProject caches the result of App.LocalProject.
type localProject struct {
	once  sync.Once
	value LocalProject
	err   error

	hasFlags bool // the command takes the ProjectFlags
}

// LocalProject returns the selected project. Only the names in its file may be used, because the operator is not asked for consent.
func (a *App) LocalProject() (LocalProject, error) {
	p := &a.project
	p.once.Do(func() {
		if a.Variable(cmdline.EnvironmentNoProject) != "" {
			return
		}

		f := a.Project
		p.value, p.err = a.FindProject(compose.Options{
			Files: f.Files, Name: f.Name, Directory: f.Directory, Profiles: f.Profiles, EnvFiles: f.EnvFiles,
		}, nil)
	})
	return p.value, p.err
}

// FindProject is like [App.LoadProject] for a command that needs only names. It never asks for consent.
func (a *App) FindProject(o compose.Options, allowed []string) (LocalProject, error) {
	o.NamesOnly, o.MaySkipSchema = true, a.KeepsDefinitions
	file, err := a.LoadProject(o, allowed)
	outside, isOutside := errors.AsType[*ConsentError](err)

	switch {
	case file != nil:
		return ProjectOf(file), nil
	case err == nil:
	case o.Name != "" && len(o.Files) == 0: // the name is enough, and the file here may belong to another project
	case o.Name != "" && isOutside:
		a.Talk("warning: the Compose file is not read, because it uses %s, so all services of %s count", outside.Path, o.Name)
	case isOutside:
		text := fmt.Sprintf("the project's names depend on %s, which is outside the project\n  Repeat the command with -p PROJECT.", outside.Path)
		return LocalProject{}, &exit.Error{Code: exit.Usage, Lines: []string{output.Message(text)}, Cause: err}
	default:
		return LocalProject{}, exit.Errorf(exit.Usage, "%w", err)
	}
	return ProjectNamed(cmp.Or(o.Name, a.Variable("COMPOSE_PROJECT_NAME"))), nil
}

// LoadProject loads o.Files, or else the files that Docker Compose would find. It returns nil if there are none. A file outside
// the project is read only if it is at or below one of the allowed paths, or if the operator consents.
func (a *App) LoadProject(o compose.Options, allowed []string) (_ *compose.Project, err error) {
	consent := Consent{Paths: allowed, MayAsk: !o.NamesOnly}
	if len(o.Files) == 0 {
		o.Sources = a.ProjectFiles(cmp.Or(o.Directory, "."), consent)
		o.Discovered = os.Getenv("COMPOSE_FILE") == ""
		o.Files, err = compose.DefaultFiles(o)
		if err != nil || len(o.Files) == 0 {
			return nil, err
		}
	}

	if slices.Contains(o.Files, "-") {
		consent.MayAsk = false
		o.Input, err = a.ReadInput("-")
		if err != nil {
			return nil, err
		}
	}

	// The project is where its file is. Another o.Directory gives it no access to that directory.
	if !o.Discovered {
		o.Sources = a.ProjectFiles(filepath.Dir(o.Files[0]), consent)
	}

	project, err := compose.Open(o)
	if err == nil {
		a.keepLive(project)
	}
	return project, err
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
	if err != nil && (!lacksConsent(err) || !s.App.project.hasFlags) { // otherwise Keys refuses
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
	case s.App.Project.NamesProject() || s.isMember(project.Name, full): // the file may have had that service earlier
		return full
	}
	return name
}

func lacksConsent(err error) bool { return errors.As(err, new(*ConsentError)) }

// Keys returns the keys that a name selects: the key itself, "spread.web" for the shorthand "web", or else the
// workloads of the project with that name. Without an error, there is at least one.
func (s *Session) Keys(name string) ([]string, error) {
	if isWorkload(name) {
		return s.keys(name, nil)
	}

	project, err := s.App.LocalProject()
	if lacksConsent(err) && s.App.project.hasFlags {
		return nil, err
	}

	isSelected := s.App.Project.NamesProject() && project.File != nil && project.File.Defines(name)
	if full := s.Qualify(name); full != name || isSelected {
		return s.keys(full, &project)
	}
	return s.keys(name, nil)
}

// checkService fails if the workload with the name of one of the project's services belongs to another project.
func (p LocalProject) checkService(stored *Stored) error {
	for _, spec := range SpecsIn(stored) {
		if spec.Project != "" && spec.Project != p.Name {
			return exit.Errorf(exit.Usage, "%s belongs to the project %s, and not to %s\n  Select its project with -p %[2]s.",
				NameOf(stored.Key), spec.WrittenProject(), p.Spelling)
		}
		if err := p.CheckSpelling(spec); err != nil {
			return err
		}
	}
	return nil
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

		all, err = s.Members(project)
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
func (s *Session) Members(project LocalProject) (keys []string, err error) {
	registers, err := s.ReadAll()
	if err != nil {
		return nil, err
	}

	isMember := func(spec *workload.Spec) bool { return spec.Project == project.Name && spec.Client == "" }
	for _, stored := range registers.All() {
		specs := SpecsIn(stored)
		at := slices.IndexFunc(specs, isMember)
		if at < 0 {
			continue
		}

		if err := project.CheckSpelling(specs[at]); err != nil {
			return nil, err
		}
		keys = append(keys, stored.Key)
	}

	slices.Sort(keys)
	return keys, nil
}

// NotDeployed returns the error for a project of which the cluster has no workload.
func NotDeployed(project string) error {
	return exit.Errorf(exit.Failed, "project %s is not deployed on this cluster\n  Deploy it with `colloid up -d`.", project)
}

// IsEnabled reports whether a member of the selected project is a service of an enabled profile. All are if the project was
// selected only by its name.
func (a *App) IsEnabled(key string) bool {
	project, _ := a.LocalProject()
	return project.File == nil || a.Project.HasOnlyName() || project.File.ServiceOf(NameOf(key)) != ""
}
