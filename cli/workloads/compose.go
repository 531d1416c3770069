package workloads

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/cli/volumes"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// ConvertCommand returns `colloid convert`.
func ConvertCommand(a *client.App) *cobra.Command {
	var files fileFlags
	command := &cobra.Command{
		Use:   "convert [-f FILE]",
		Short: "Print a Compose project as native configuration",
		Long: `Prints the workloads that "colloid apply" would create from Compose files. It needs no daemon. The output
contains the values of variables, including secrets that come from the environment.`,
		Example:     "  colloid convert -f compose.yaml > shop.colloid",
		Args:        cobra.NoArgs,
		Annotations: client.Properties{Streams: true}.Annotations(),
		RunE: func(*cobra.Command, []string) error {
			project, err := files.needProject(a)
			if err != nil {
				return err
			}

			_, text, err := convertProject(a, files, project, nil, nil)
			if err != nil {
				return err
			}

			var notes []string
			for _, note := range project.Notes {
				notes = append(notes, note.Text)
			}
			a.TalkGrouped(notes)
			fmt.Fprint(a.Output, text)
			return nil
		},
	}

	files.register(command)
	return command
}

// openProject loads the Compose project that the flags select. It returns nil if they name native files.
func (f fileFlags) openProject(a *client.App) (*compose.Project, error) {
	options := f.compose
	options.Files, options.Variables = f.files, f.variables
	options.Build = options.Build || f.build != nil
	options.SelfContained = f.selfContained
	if f.selfContained && !slices.Equal(f.files, []string{"-"}) {
		return nil, exit.Errorf(exit.Usage, "--self-contained needs -f - and no other file")
	}

	if len(f.files) > 0 {
		options.Sources = f.sourcesOf(a, "")
	}

	if slices.Contains(f.files, "-") { // standard input has no extension, so its content decides
		text, err := a.ReadInput("-")
		if err != nil {
			return nil, err
		}
		options.Input = text
		a.Input = bytes.NewReader(text) // for the native parser
	}

	isCompose := func(name string) bool { return compose.IsFile(name) || (name == "-" && compose.IsText(options.Input)) }
	if !slices.ContainsFunc(f.files, isCompose) {
		if f.build != nil {
			return nil, exit.Errorf(exit.Usage, "--build needs -f with a Compose file")
		}
		if options.Name != "" || len(options.Profiles)+len(options.EnvFiles) > 0 {
			return nil, exit.Errorf(exit.Usage, "--project-name, --profile and --env-file need -f with a .yaml or .yml file")
		}
		return nil, nil
	}

	if slices.ContainsFunc(f.files, func(name string) bool { return !isCompose(name) }) {
		return nil, exit.Errorf(exit.Usage, "Compose files and native files cannot be combined\n  Run the command once for each kind.")
	}

	project, err := compose.Open(options)
	if err != nil {
		return nil, exit.Rejected(err.Error())
	}

	for service, containers := range f.scale {
		if err := project.Scale(service, containers); err != nil {
			return nil, exit.Rejected("--scale: " + err.Error())
		}
	}
	return project, nil
}

// convertProject converts a project, and prints the warnings that are not among seen.
func convertProject(a *client.App, f fileFlags, p *compose.Project, groups map[string]string, seen []string) ([]workload.Block, string, error) {
	variables, err := parseVariables(f.variables)
	if err != nil {
		return nil, "", err
	}

	blocks, text, err := p.Convert(groups)
	for _, warning := range p.Warnings {
		if !slices.Contains(seen, warning) {
			a.Talk("warning: %s", warning)
		}
	}

	if err != nil {
		return nil, "", exit.Rejected(err.Error())
	}
	if problems := unusedVariables(variables, p.Used, f.files); len(problems) > 0 {
		return nil, "", exit.Rejected(problems...)
	}

	return blocks, text, nil
}

// projectVolumes says where the data of a project's volumes is.
type projectVolumes struct {
	groups map[string]string // see volumeGroups
	unread []string          // see findUnmountedVolumes
}

// placedProject is a Compose project that has been converted so that it finds its existing volumes.
type placedProject struct {
	*compose.Project
	projectVolumes
	blocks []workload.Block
	stored map[string]*workload.Spec // the cluster's workloads, by key
}

func placeProject(a *client.App, f fileFlags, project *compose.Project) (*placedProject, error) {
	p := &placedProject{Project: project}
	err := a.With(func(s *client.Session) error {
		registers, err := s.ReadAll()
		if err != nil {
			return err
		}

		p.stored = registers.Specs()
		p.projectVolumes, err = client.Agree(s, "the volumes of "+p.Name, func(host *client.Session) (projectVolumes, error) {
			status, err := host.Status(false)
			if err != nil {
				return projectVolumes{}, err
			}

			groups := volumeGroups(status, p.stored)
			return projectVolumes{groups, findUnmountedVolumes(host, status, project, groups)}, nil
		})
		return err
	})
	if err != nil {
		return nil, err
	}

	var seen []string
	if record := a.SeenWarnings(p.Name).Load(); record != nil && !f.verbose && len(keysOfProject(p.stored, p.Name)) > 0 {
		seen = *record
	}

	p.blocks, _, err = convertProject(a, f, project, p.groups, seen)
	return p, err
}

// rememberWarnings keeps later commands from repeating the warnings of a deployed project. The cluster cannot tell which are
// new, because a key that has no effect leaves no trace there.
func (p *placedProject) rememberWarnings(a *client.App) {
	_ = a.SeenWarnings(p.Name).Save(new(p.Warnings[p.LoadWarnings:])) // without the record, they are repeated
}

// unreadFor returns the value of plan.Desired.UnreadGroups for a service.
func (v projectVolumes) unreadFor(spec *workload.Spec) []string {
	if len(spec.Volumes) == 0 || slices.Contains(slices.Collect(maps.Values(v.groups)), spec.Group) {
		return nil
	}
	return v.unread
}

// orphans returns the keys of the workloads whose service was removed from the project. p may be nil.
func (p *placedProject) orphans() []string {
	if p == nil {
		return nil
	}
	return slices.DeleteFunc(keysOfProject(p.stored, p.Name), func(key string) bool { return p.Defines(client.NameOf(key)) })
}

// prepareProject returns the selected services of a project.
func prepareProject(a *client.App, f fileFlags, project *compose.Project) (all []draft, p *placedProject, err error) {
	p, err = placeProject(a, f, project)
	if err != nil {
		return nil, nil, err
	}

	blocks, err := selectServices(project, p.blocks, f.compose.Services)
	if err != nil {
		return nil, nil, err
	}

	if f.noDependencies {
		blocks = slices.DeleteFunc(blocks, func(b workload.Block) bool { return !isNamed(project, b.Name, f.compose.Services) })
	}

	all, err = p.prepare(a, f, blocks)
	return all, p, err
}

// isNamed reports whether the arguments of a command name a workload of the project. No arguments name all of them.
func isNamed(p *compose.Project, name string, services []string) bool {
	return len(services) == 0 || slices.ContainsFunc(services, func(service string) bool { return workloadOf(p, service) == name })
}

// workloadOf returns the workload's name for an argument that is either a service or that name.
func workloadOf(p *compose.Project, argument string) string {
	if full := p.WorkloadName(argument); p.Defines(full) || !p.Defines(argument) {
		return full
	}
	return argument
}

// prepare reads the files of some of the project's services.
func (p *placedProject) prepare(a *client.App, f fileFlags, blocks []workload.Block) (all []draft, err error) {
	for _, block := range blocks {
		d, err := f.prepareBlock(a, block)
		if err != nil {
			return nil, exit.Rejected(err.Error())
		}

		if p.stored[d.Key] == nil {
			d.basis = deploy.KeyOf(p.stored, block.Name) // if its kind changes
			if d.basis == "" && d.needsDigest() {
				d.basis = d.serviceWithSameImage(p.stored, p.Name)
			}
		}

		d.Origin = plan.FromCompose
		d.UnreadGroups = p.unreadFor(d.Spec)
		d.Notes = append(d.Notes, p.notesOf(block.Name)...)
		d.pull = p.AlwaysPulls(block.Name)
		all = append(all, d)
	}

	return all, nil
}

func (p *placedProject) notesOf(name string) (notes []plan.Note) {
	for _, note := range p.Notes {
		switch {
		case note.Workload != name:
		case note.Path == "":
			notes = append(notes, plan.Note{Message: note.Text, Part: plan.Networks})
		default:
			notes = append(notes, plan.Note{Message: note.Text, Part: plan.MountsAt(note.Path)})
		}
	}
	return notes
}

// serviceWithSameImage returns the key of a stored service from which a new or renamed one takes its image, or "". As on a
// Docker host, a name then means one image throughout the project.
func (d *draft) serviceWithSameImage(specs map[string]*workload.Spec, project string) string {
	for _, key := range keysOfProject(specs, project) {
		// A deploy key is confined by the names of workloads, and only a spec that keeps files lists the image's VOLUMEs.
		isOwn := strings.HasPrefix(client.NameOf(key), project+"-")
		if isOwn && specs[key].KeepsFiles() && d.hasImageLineOf(specs[key]) {
			return key
		}
	}

	return ""
}

// volumeGroups maps the volumes of Compose projects to the groups that hold their data.
func volumeGroups(status *api.Status, specs map[string]*workload.Spec) map[string]string {
	groups := map[string]string{}
	for _, v := range status.Volumes { // includes those of deleted workloads; a group is named after one of its volumes
		if group, first := strings.CutSuffix(v.Name, "-0"); first {
			groups[group] = group
		}
	}

	for _, key := range slices.Sorted(maps.Keys(specs)) {
		for _, v := range specs[key].Volumes {
			if specs[key].Project != "" {
				groups[v.Name] = specs[key].GroupName(key)
			}
		}
	}

	return groups
}

// findUnmountedVolumes adds to groups the volumes of a project that have data although no workload mounts them, as after
// `colloid delete`. A group's name reveals only one of its volumes, so this asks the groups' owners for the others.
// It returns the project's groups that it could not read, such as unused synchronous ones, which are not mounted.
func findUnmountedVolumes(s *client.Session, status *api.Status, p *compose.Project, groups map[string]string) (unread []string) {
	unknown := slices.DeleteFunc(p.Volumes(), func(name string) bool { return groups[name] != "" })
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	for _, v := range status.Volumes {
		group, isFirst := strings.CutSuffix(v.Name, "-0")
		if len(unknown) == 0 || !isFirst || len(v.Replicas) == 0 {
			continue
		}

		// A volume with `name:` can give the group any name.
		isOwn := strings.HasPrefix(group, p.Name+"-")
		if !isOwn && len(v.Workloads) > 0 {
			continue
		}

		members, err := volumes.Members(ctx, s, status, v.Name)
		if err != nil && isOwn {
			unread = append(unread, group)
		}

		for _, name := range members {
			if slices.Contains(unknown, name) && (isOwn || strings.HasPrefix(name, p.Name+"-")) {
				groups[name] = group
			}
		}

		unknown = slices.DeleteFunc(unknown, func(name string) bool { return groups[name] != "" })
	}

	return unread
}

func keysOfProject(specs map[string]*workload.Spec, project string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(specs)), func(key string) bool {
		return specs[key].Project != project || specs[key].Client != ""
	})
}
