package workloads

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/filetree"
	"colloid.net/cli/images"
	"colloid.net/cli/live"
	"colloid.net/cli/output"
	"colloid.net/cli/plan"
	"colloid.net/cli/volumes"
	"colloid.net/internal/workload"
	"colloid.net/ipc/operator"
)

// fileFlags are the flags of every command that reads configuration.
type fileFlags struct {
	files          []string
	variables      []string
	allowed        []string // paths outside the project that it may use
	compose        compose.Options
	opened         *compose.Project // see openProject
	pull           bool             // resolve image tags again
	neverPulls     bool             // resolve no image tag
	noDependencies bool             // select only the named services
	scale          map[string]int   // overrides the number of containers, by service
	quiet          bool             // do not name the files that were found
	subject        string           // begins each warning of a project that the command does not name
	verbose        bool             // repeat the warnings that the operator has seen
	// awaitImport keeps workloads from starting on new volumes, until those have been imported.
	awaitImport bool
	imports     volumes.Import
	// copiesProject is set by --data-from.
	copiesProject bool
	original      string // the value of that flag
	// adoptsPaths turns the volumes that stand for read-only absolute paths into copies.
	adoptsPaths bool
	hostCopies  *hostCopies // those of the project that has been placed, or nil
	template    string      // the workload on which a one-off job is based
	// selfContained keeps the configuration from reading this machine's files and variables.
	selfContained bool
	// build, if not nil, builds and pins the images of a Compose project once it is known to be valid.
	build func(*compose.Project, []draft) error
}

func (f *fileFlags) register(command *cobra.Command) { f.registerWith(command, "p") }

// registerWith is like register, with another shorthand for --project-name, or none.
func (f *fileFlags) registerWith(command *cobra.Command, project string) {
	command.Flags().StringArrayVarP(&f.files, "file", "f", nil,
		"configuration file, Compose file (.yaml) or - for standard input; may be repeated")
	command.Flags().StringVarP(&f.compose.Name, "project-name", project, "", "Compose project name (default: from the file or its directory)")
	command.Flags().StringArrayVar(&f.compose.Profiles, "profile", nil, "Compose profile to enable; may be repeated")
	command.Flags().StringArrayVar(&f.compose.EnvFiles, "env-file", nil, "Compose variables file (default .env); may be repeated")
	command.Flags().StringVar(&f.compose.Directory, "project-directory", "", client.ProjectDirectoryHelp)
	registerVariables(command, &f.variables)
	registerAllowed(command, &f.allowed)
}

func registerAllowed(command *cobra.Command, paths *[]string) {
	command.Flags().StringArrayVar(paths, "allow-path", nil,
		"file or directory outside the project that it may use without a question; may be repeated")
}

// sourcesOf returns the access to local files for a native file, or for the Compose project that has been opened.
func (f fileFlags) sourcesOf(a *client.App, file string) *filetree.Project {
	if f.opened != nil && !f.selfContained {
		return f.opened.Sources()
	}
	if len(f.files) > 0 && !slices.Contains(f.files, file) {
		file = f.files[0]
	}

	sources := a.ProjectFiles(filepath.Dir(file), client.Consent{Paths: f.allowed, MayAsk: !slices.Contains(f.files, "-")})
	if f.selfContained {
		sources.Root = ""
		sources.Consent = func(string) error { return compose.ErrNotSelfContained }
	}
	return sources
}

// registerPull adds the flag of the commands that resolve image tags.
func (f *fileFlags) registerPull(command *cobra.Command) {
	command.Flags().BoolVar(&f.pull, "pull", false, "update each image to the one that its tag points to now")
}

// registerPullPolicy adds Compose's form of that flag.
func (f *fileFlags) registerPullPolicy(command *cobra.Command) {
	command.Flags().Func("pull", "`POLICY` for image tags: always looks them up again, missing only looks up new ones, and never none", func(policy string) error {
		f.pull = policy == "always"
		f.neverPulls = policy == "never"
		if !slices.Contains([]string{"always", "never", "missing", "policy"}, policy) {
			return errors.New("expected always, missing or never")
		}
		return nil
	})
}

// needProject opens the Compose project of a command that accepts no native files.
func (f *fileFlags) needProject(a *client.App) (*compose.Project, error) {
	project, err := f.openProject(a)
	if err == nil && project == nil {
		err = exit.Errorf(exit.Usage, "specify a Compose file with -f; its name must end in .yaml or .yml")
	}
	return project, err
}

// registerSelfContained adds the flag of the commands to which the web console passes text.
func (f *fileFlags) registerSelfContained(command *cobra.Command) {
	command.Flags().BoolVar(&f.selfContained, "self-contained", false,
		"with -f -, refuse configuration that refers to files or variables of this machine")
	command.MarkFlagsMutuallyExclusive("self-contained", "env-file")
}

func registerVariables(command *cobra.Command, variables *[]string) {
	command.Flags().StringArrayVar(variables, "set", nil, "NAME=VALUE for ${NAME} in the file; may be repeated")
}

// draft is a workload of a file, before its image has been chosen and its directories have been read.
type draft struct {
	plan.Desired
	files        *filetree.Project  // reads the sources
	basis        string             // for a one-off job, a changed kind or a new service, the key of the workload whose image it runs
	pull         bool               // resolve the image's tag even if it is already pinned
	neverPulls   bool               // fail instead of resolving the tag
	isPinnedAnew bool               // this command has resolved the image
	resolved     *operator.Resolved // the argument of pin, or nil
	vouched      []string           // see signedImages
	project      *placedProject     // nil unless it is a Compose service
	hostCopies   *hostCopies        // see fileFlags
	asSaved      []byte             // see encodeAsSaved
	unmounted    []string           // the VOLUMEs of its image at which it mounts nothing

	isLocal       bool                // its file forbids asking a registry
	isBuilt       bool                // its project builds the image
	pushed        *client.PushedImage // see findPushed
	missesUpdates bool                // a pull could not ask the registry
}

// addNote adds a note about a choice that this command has made.
func (d *draft) addNote(format string, arguments ...any) {
	d.Notes = append(d.Notes, plan.Note{Message: fmt.Sprintf(format, arguments...)})
}

// complete adds what the planner cannot find out: the digests of the images, and the content of the directories that fill volumes.
func (f fileFlags) complete(ctx context.Context, s *client.Session, all []draft) (goal plan.Goal, sources deploy.Sources, err error) {
	var bases []string
	for i := range all {
		all[i].pull = (all[i].pull || f.pull) && !f.neverPulls
		all[i].neverPulls = f.neverPulls
		all[i].noteImageSource()
		bases = append(bases, cmp.Or(all[i].basis, all[i].Key))
	}

	stored, err := s.Read(bases...)
	if err != nil {
		return goal, nil, err
	}

	tags := images.NewTagResolver(s)
	keepMovedCopies(stored, all)
	if err := inspectPinnedImages(s.App, tags, stored, all); err != nil {
		return goal, nil, err
	}
	if err := resolveImages(s.App, tags, stored, all); err != nil {
		return goal, nil, err
	}

	for i := range all {
		if err := all[i].mountImageVolumes(s); err != nil {
			return goal, nil, err
		}
		if err := all[i].admitCopies(s); err != nil {
			return goal, nil, err
		}
		if err := all[i].reviewEdits(s, stored.Get(bases[i])); err != nil {
			return goal, nil, err
		}
		if bases[i] != all[i].Key {
			continue
		}
		if err := all[i].keepSavedSecrets(s, client.SpecsIn(stored.Get(bases[i]))); err != nil {
			return goal, nil, err
		}
	}

	sources = deploy.Sources{}
	for _, d := range all {
		d.AwaitsImport = f.awaitImport
		if err := f.scanSources(ctx, s, &d, sources); err != nil {
			return goal, nil, exit.Rejected(fmt.Sprintf("%s: %s: %v", d.Place, d.Name(), err))
		}
		goal.Workloads = append(goal.Workloads, d.Desired)
	}
	return goal, sources, nil
}

// scanSources reads the directories that fill the workload's volumes, unless scanned has them already.
func (f fileFlags) scanSources(ctx context.Context, s *client.Session, d *draft, scanned deploy.Sources) (err error) {
	if d.AwaitsImport {
		return nil
	}

	for name, source := range d.Sources {
		fill := scanned[source.Fill]
		if fill == nil {
			fill = &volumes.Fill{Fill: source.Fill, Import: f.imports}
			source.Err, err = f.scan(s.App, fill, d.files)
			if err != nil {
				return err
			}
			scanned[source.Fill] = fill
		}
		if errors.Is(source.Err, filetree.ErrPrivate) {
			return source.Err
		}

		if fill.IsOnHost {
			source.Type = fill.TypeOnHost(ctx, s)
		}
		source.IsMissing = fill.IsMissing()
		d.Sources[name] = source
	}
	return nil
}

// scan reads the directory of a fill, unless that overlaps a live directory. unreadable matters only if the volume needs data.
func (f fileFlags) scan(a *client.App, fill *volumes.Fill, files *filetree.Project) (unreadable, err error) {
	if fill.IsOnHost {
		return nil, nil
	}

	source, err := live.CheckSource(a, f.opened, fill.Fill)
	switch {
	case err != nil:
		return nil, err
	case source.Refusal == nil:
		return fill.Scan(files), nil
	case f.copiesProject:
		fill.Omit()
		return nil, nil
	}

	fill.Refuse(source.Refusal, source.IsOwn)
	return source.Refusal, nil
}

// importsPaths reports whether a volume or a copy of the workload stands for a path of a host.
func (d draft) importsPaths() bool {
	hasCopy := slices.ContainsFunc(d.Copies, func(c plan.Copy) bool { return c.IsImported || c.IsKept })
	return hasCopy || slices.ContainsFunc(slices.Collect(maps.Values(d.Sources)), func(s plan.Source) bool { return s.IsOnHost })
}

// loadFiles reads and validates all files. It returns either all workloads or one failure that lists every error.
// placed is nil for native files.
func loadFiles(a *client.App, flags fileFlags) (all []draft, placed *placedProject, err error) {
	project, err := flags.openProject(a)
	if project != nil {
		all, placed, err = prepareProject(a, flags, project)
		if err == nil && flags.build != nil {
			err = flags.build(project, all)
		}
	} else if err == nil && len(flags.compose.Services) > 0 {
		err = exit.Errorf(exit.Usage, "unexpected argument %.80q: only services of a Compose file can be named, and a file is given with -f",
			flags.compose.Services[0])
	} else if err == nil {
		all, err = loadKeys(a, flags, func(block workload.Block) (draft, error) { return flags.prepareBlock(a, block) })
	}

	if err != nil {
		return nil, nil, err
	}
	if len(all) == 0 {
		a.Talk("%s: no workloads defined", strings.Join(flags.files, ", "))
	}

	return all, placed, nil
}

// named prepares a block for commands that need only its key.
func named(block workload.Block) (draft, error) {
	return draft{Key: block.Key(), Place: placeOf(block)}, nil
}

func placeOf(block workload.Block) string {
	return strings.TrimSuffix(fmt.Sprintf("%s:%d", block.File, block.Line), ":0") // generated blocks have no line
}

func loadKeys(a *client.App, flags fileFlags, prepare func(workload.Block) (draft, error)) ([]draft, error) {
	if len(flags.files) == 0 {
		return nil, exit.Errorf(exit.Usage, "this directory has no compose.yaml\n"+
			"  Specify a configuration file with -f FILE, or -f - for standard input.")
	}

	variables, err := parseVariables(flags.variables)
	if err != nil {
		return nil, err
	}

	var all []draft
	var problems []string
	places, used := map[string]string{}, map[string]bool{}
	options := workload.ParseOptions{Variables: variables, Used: func(name string) { used[name] = true }}

	for _, name := range flags.files {
		text, err := a.ReadProjectInput(flags.sourcesOf(a, name), name)
		if err != nil {
			return nil, err
		}

		blocks, err := workload.Parse(output.Printable(name), text, options)
		if err != nil {
			problems = append(problems, err.Error())
			continue
		}

		for _, block := range blocks {
			d, err := prepare(block)
			if err == nil && places[d.Key] != "" {
				err = fmt.Errorf("%s: %s is already defined at %s", d.Place, d.Name(), places[d.Key])
			}
			if err != nil {
				problems = append(problems, err.Error())
				continue
			}

			places[d.Key] = d.Place
			all = append(all, d)
		}
	}

	if len(problems) == 0 { // after an error, some uses may have been missed
		problems = unusedVariables(variables, used, flags.files)
	}
	if len(problems) > 0 {
		return nil, exit.Rejected(problems...)
	}

	return all, nil
}

// unusedVariables returns an error message for each --set variable that no file uses, which is usually a typo.
func unusedVariables(variables map[string]string, used map[string]bool, files []string) (problems []string) {
	for _, name := range slices.Sorted(maps.Keys(variables)) {
		if !used[name] {
			problems = append(problems, fmt.Sprintf("--set %s: ${%s} is not used in %s\n"+
				"  Remove the flag or correct the name.",
				output.Printable(name), output.Printable(name), output.Printable(strings.Join(files, ", "))))
		}
	}
	return problems
}

func (f fileFlags) prepareBlock(a *client.App, block workload.Block) (draft, error) {
	d := draft{Key: block.Key(), Spec: block.Spec, Place: placeOf(block)}
	if err := d.Spec.CheckSupported(); err != nil {
		return d, fmt.Errorf("%s: %s: %w", d.Place, d.Name(), err)
	}

	if f.selfContained {
		if err := checkSelfContained(block); err != nil {
			return d, fmt.Errorf("%s: %s: %w", d.Place, d.Name(), err)
		}
	}

	files := f.sourcesOf(a, block.File)
	d.files, d.hostCopies = files, f.hostCopies
	d.Sources = map[string]plan.Source{}
	for _, fill := range block.Fills {
		if fill.IsOnHost {
			d.Sources[fill.Volume] = plan.Source{Fill: fill}
			continue
		}

		fill.Directory = besideFile(block.File, fill.Directory)
		if err := files.Admit(fill.Directory); err != nil {
			return d, fmt.Errorf("%s: volume %s: %w", d.Place, fill.Volume, err)
		}

		source := plan.Source{Fill: fill}
		if info, err := os.Stat(fill.Directory); err == nil {
			source.Type = plan.TypeOf(info)
		}
		d.Sources[fill.Volume] = source
	}

	if err := fillDigest(a, &d, !a.IsRemote() && !f.selfContained); err != nil {
		return d, fmt.Errorf("%s: %w", d.Place, err)
	}
	if err := f.fetchSources(a, &d, block); err != nil {
		return d, err
	}
	if err := workload.CheckKey(d.Key, d.Spec); err != nil {
		return d, fmt.Errorf("%s: %w", d.Place, err)
	}

	if err := d.Spec.Validate(); err != nil {
		return d, fmt.Errorf("%s: %s: %w", d.Place, d.Name(), err)
	}
	return d, nil
}

// checkSelfContained rejects the statements that read a local file or variable.
func checkSelfContained(block workload.Block) error {
	for _, source := range block.Sources {
		if source.Origin != workload.FromLiteral {
			return fmt.Errorf("%s%s from %s: %w", source.Name, source.Path, source.Origin, compose.ErrNotSelfContained)
		}
	}

	if len(block.Fills) > 0 {
		return fmt.Errorf("volume %s with from=: %w", block.Fills[0].Volume, compose.ErrNotSelfContained)
	}

	return nil
}

// fillDigest pins a process or file:// module that has no digest to the local file, so that every cell runs the same
// code or reports a mismatch. A process whose binary does not exist locally stays unpinned. useLocal is false if
// this machine's files are off limits, or are unrelated to those of the cells.
func fillDigest(a *client.App, d *draft, useLocal bool) error {
	path, isModule := strings.CutPrefix(d.Spec.Image, "file://")
	runsLocalFile := d.Spec.Runtime == workload.RuntimeProcess || isModule
	pinned := d.Spec.ImageDigest != [32]byte{}
	if !runsLocalFile || pinned {
		return nil
	}

	if !useLocal {
		if isModule {
			return fmt.Errorf("%s has no sha256, and its module is on the hosts\n"+
				"  Add the digest to the workload.", d.Name())
		}
		return nil
	}

	digest, known := a.Digests[path] // many blocks may use one binary
	if !known {
		var err error
		digest, err = digestOf(d.files, path)
		if errors.Is(err, os.ErrNotExist) && !isModule {
			return nil
		}
		if err != nil {
			return fmt.Errorf("%s has no sha256 and %w", d.Name(), err)
		}
		if a.Digests == nil {
			a.Digests = map[string][sha256.Size]byte{}
		}

		a.Digests[path] = digest
	}

	d.Spec.ImageDigest = digest
	pinning := fmt.Sprintf("%s: pinned to the local binary, sha256 %x", d.Name(), d.Spec.ImageDigest)
	d.Notes = append(d.Notes, plan.Note{Message: pinning, Part: plan.Image})
	return nil
}

// digestOf hashes a local binary.
func digestOf(files *filetree.Project, path string) (digest [sha256.Size]byte, err error) {
	program, err := files.OpenProgram(path)
	if err != nil {
		return digest, fmt.Errorf("its file cannot be read: %w", err)
	}
	defer program.Close()

	if info := program.Info; !info.Mode().IsRegular() || info.Size() == 0 {
		return digest, fmt.Errorf("%s is not an executable file (mode %v, %d bytes)",
			path, info.Mode(), info.Size())
	}

	file, err := program.Open()
	if err != nil {
		return digest, fmt.Errorf("its file cannot be read: %w", err)
	}
	defer file.Close()

	hash := sha256.New()
	if _, err := io.Copy(hash, file); err != nil {
		return digest, fmt.Errorf("its file cannot be read: %w", err)
	}

	copy(digest[:], hash.Sum(nil))
	return digest, nil
}

func parseVariables(settings []string) (map[string]string, error) {
	variables := map[string]string{}
	for _, setting := range settings {
		name, value, ok := strings.Cut(setting, "=")
		if _, twice := variables[name]; !ok || name == "" || twice {
			return nil, exit.Errorf(exit.Usage, "--set %q: expected NAME=VALUE with a unique name", setting)
		}
		variables[name] = value
	}

	return variables, nil
}
