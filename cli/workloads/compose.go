package workloads

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/exit"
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
			if err := files.useDefaultFiles(a); err != nil {
				return err
			}

			project, err := files.openProject(a)
			if err != nil {
				return err
			}
			if project == nil {
				return exit.Errorf(exit.Usage, "specify a Compose file with -f; its name must end in .yaml or .yml")
			}

			_, text, err := convertProject(a, files, project, nil)
			printNotes(a, project, err)
			fmt.Fprint(a.Output, text)
			return err
		},
	}

	files.register(command)
	return command
}

// openProject loads the Compose project that the flags select. It returns nil if they name native files.
func (f fileFlags) openProject(a *client.App) (*compose.Project, error) {
	options := f.compose
	options.Files, options.Variables = f.files, f.variables
	options.Build = f.build != nil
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
		if options.Build {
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
		return nil, Rejected(err.Error())
	}

	return project, nil
}

// Rejected returns the failure for invalid input that was found before any write.
func Rejected(problems ...string) error {
	return &exit.Error{Code: exit.Usage, Lines: append(problems, "nothing was written")}
}

func convertProject(a *client.App, f fileFlags, p *compose.Project, groups map[string]string) ([]workload.Block, string, error) {
	variables, err := parseVariables(f.variables)
	if err != nil {
		return nil, "", err
	}

	blocks, text, err := p.Convert(groups)
	for _, warning := range p.Warnings {
		a.Talk("warning: %s", warning)
	}

	if err != nil {
		return nil, "", Rejected(err.Error())
	}
	if problems := unusedVariables(variables, p.Used, f.files); len(problems) > 0 {
		return nil, "", Rejected(problems...)
	}

	return blocks, text, nil
}

// printNotes says how the mounts of a project are treated, unless its conversion has failed.
func printNotes(a *client.App, p *compose.Project, failure error) {
	if failure != nil {
		return
	}
	a.TalkGrouped(p.Notes)
}

// projectVolumes says where the data of a project's volumes is.
type projectVolumes struct {
	groups map[string]string // see volumeGroups
	unread []string          // see findUnmountedVolumes
}

// projectBlocks converts a project so that it finds its existing volumes. It also returns the cluster's workloads.
func projectBlocks(a *client.App, f fileFlags, p *compose.Project) ([]workload.Block, map[string]*workload.Spec, error) {
	var specs map[string]*workload.Spec
	var found projectVolumes
	err := a.With(func(s *client.Session) (err error) {
		specs, err = StoredSpecs(s)
		if err != nil {
			return err
		}

		found, err = client.Agree(s, "the volumes of "+p.Name, func(host *client.Session) (projectVolumes, error) {
			status, err := host.Status(false)
			if err != nil {
				return projectVolumes{}, err
			}

			groups := volumeGroups(status, specs)
			return projectVolumes{groups, findUnmountedVolumes(host, status, p, groups)}, nil
		})
		return err
	})
	if err != nil {
		return nil, nil, err
	}

	blocks, _, err := convertProject(a, f, p, found.groups)
	if err == nil && !f.force {
		err = checkNewGroups(blocks, specs, found.groups, found.unread)
	}

	return blocks, specs, err
}

// checkNewGroups refuses to create a group while its data may be in one that could not be read and that no workload uses.
func checkNewGroups(blocks []workload.Block, specs map[string]*workload.Spec, groups map[string]string, unread []string) error {
	known := slices.Collect(maps.Values(groups))
	for key, spec := range specs {
		unread = slices.DeleteFunc(unread, func(group string) bool { return len(spec.Volumes) > 0 && spec.GroupName(key) == group })
	}

	for _, block := range blocks {
		isNew := len(block.Spec.Volumes) > 0 && !slices.Contains(known, block.Spec.Group)
		if isNew && len(unread) > 0 {
			return Rejected(fmt.Sprintf("%s would start on a new volume, but its data may be in an unused group of the project: %s\n"+
				"  To continue with that data, add `x-colloid: {group: %s}` to the service. To start empty, use `apply --force`.",
				client.NameOf(block.Key()), strings.Join(unread, ", "), unread[0]))
		}
	}

	return nil
}

// prepareProject returns a project's workloads, and the keys of those whose service was removed from it.
func prepareProject(a *client.App, f fileFlags, p *compose.Project) (all []Desired, orphans []string, err error) {
	blocks, specs, err := projectBlocks(a, f, p)
	printNotes(a, p, err)
	if err != nil {
		return nil, nil, err
	}

	blocks, err = selectServices(p, blocks, f.compose.Services)
	if err != nil {
		return nil, nil, err
	}

	for _, block := range blocks {
		if old := specs[block.Key()]; old != nil && old.Project != p.Name {
			return nil, nil, Rejected(client.NameOf(block.Key()) + " exists outside this project\n" +
				"  Delete that workload, or use another --project-name.")
		}

		d, err := f.prepareBlock(a, block)
		if err != nil {
			return nil, nil, Rejected(err.Error())
		}

		if old := storedKey(specs, block.Name); old != "" && specs[d.Key] == nil && specs[old].Project == p.Name {
			d.Replaces = old
			d.basis = old
		} else if specs[d.Key] == nil && d.needsDigest() {
			d.basis = d.serviceWithSameImage(specs, p.Name)
		}

		d.FromCompose = true
		d.pull = p.AlwaysPulls(block.Name)
		all = append(all, d)
	}

	return all, slices.DeleteFunc(keysOfProject(specs, p.Name), func(key string) bool { return p.Defines(client.NameOf(key)) }), nil
}

// serviceWithSameImage returns the key of a stored service from which a new or renamed one takes its image, or "". As on a
// Docker host, a name then means one image throughout the project.
func (d *Desired) serviceWithSameImage(specs map[string]*workload.Spec, project string) string {
	for _, key := range keysOfProject(specs, project) {
		// A deploy key is confined by the names of workloads, and only a spec that keeps files lists the image's VOLUMEs.
		isOwn := strings.HasPrefix(client.NameOf(key), project+"-")
		if isOwn && specs[key].KeepsFiles() && d.hasImageLineOf(specs[key]) {
			return key
		}
	}

	return ""
}

// StoredSpecs returns all workloads by key, without the settings that workload.Split moves. Of conflicting values it
// returns any one.
func StoredSpecs(s *client.Session) (map[string]*workload.Spec, error) {
	specs := map[string]*workload.Spec{}
	all, err := s.Workloads()
	for _, held := range all {
		for _, v := range client.LiveValues(held) {
			if spec, err := workload.Decode(v.Value); err == nil {
				specs[held.Key] = spec
			}
		}
	}

	return specs, err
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
	return slices.DeleteFunc(slices.Sorted(maps.Keys(specs)), func(key string) bool { return specs[key].Project != project })
}

// deleteProject deletes all workloads of a project, including those that its file no longer has.
func deleteProject(ctx context.Context, a *client.App, project string, options deletion) error {
	specs, err := fetchSpecs(a)
	if err != nil {
		return err
	}

	keys := keysOfProject(specs, project)
	if len(keys) == 0 {
		if err := a.With(func(s *client.Session) error { return checkOwns(s, project) }); err != nil {
			return err
		}
		a.Talk("project %s has no workloads", project)
	}

	restore := redirectOutput(a, io.Discard)
	_, err = stopDependants(ctx, a, specs, keys)
	restore()
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err != nil { // a workload that cannot be edited can still be deleted
		a.Talk("warning: the services could not be stopped in the order of their dependencies")
	}

	return a.Change(func(s *client.Session) error { return deleteAll(a, s, keys, options) })
}
