package workloads

import (
	"cmp"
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
	"colloid.net/cli/exit"
	"colloid.net/cli/filetree"
	"colloid.net/cli/images"
	"colloid.net/cli/output"
	"colloid.net/cli/volumes"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// fileFlags are the flags of every command that reads configuration.
type fileFlags struct {
	files     []string
	variables []string
	allowed   []string // paths outside the project that it may use
	compose   compose.Options
	pull      bool // resolve image tags again
	force     bool // create volumes even if unused ones may have their data
	// awaitImport keeps workloads from starting on new volumes, until those have been imported.
	awaitImport bool
	imports     volumes.Import
	// selfContained keeps the configuration from reading this machine's files and variables.
	selfContained bool
	// build, if not nil, builds and pins the images of a Compose project once it is known to be valid.
	build func(*compose.Project, []Desired) error
}

func (f *fileFlags) register(command *cobra.Command) {
	command.Flags().StringArrayVarP(&f.files, "file", "f", nil,
		"configuration file, Compose file (.yaml) or - for standard input; may be repeated")
	command.Flags().StringVarP(&f.compose.Name, "project-name", "p", "", "Compose project name (default: from the file or its directory)")
	command.Flags().StringArrayVar(&f.compose.Profiles, "profile", nil, "Compose profile to enable; may be repeated")
	command.Flags().StringArrayVar(&f.compose.EnvFiles, "env-file", nil, "Compose variables file (default .env); may be repeated")
	registerVariables(command, &f.variables)
	registerAllowed(command, &f.allowed)
}

func registerAllowed(command *cobra.Command, paths *[]string) {
	command.Flags().StringArrayVar(paths, "allow-path", nil,
		"file or directory outside the project that it may use without a question; may be repeated")
}

// sourcesOf returns the access to local files for a native file. All Compose files, and "", have that of the first file.
func (f fileFlags) sourcesOf(a *client.App, file string) *filetree.Project {
	if len(f.files) > 0 && (compose.IsFile(file) || !slices.Contains(f.files, file)) {
		file = f.files[0]
	}

	directory := filepath.Dir(file)
	if f.compose.Discovered {
		directory = "."
	}

	sources := a.ProjectFiles(directory, client.Consent{Paths: f.allowed, MayAsk: !slices.Contains(f.files, "-")})
	if f.selfContained {
		sources.Root = ""
		sources.Consent = func(string) error { return compose.ErrNotSelfContained }
	}
	return sources
}

// useDefaultFiles selects the Compose files of the working directory, unless -f was given.
func (f *fileFlags) useDefaultFiles(a *client.App) (err error) {
	if len(f.files) > 0 || f.selfContained {
		return nil
	}

	f.files, err = compose.DefaultFiles(f.compose.EnvFiles, f.sourcesOf(a, ""))
	if err != nil {
		return Rejected(err.Error())
	}

	f.compose.Discovered = os.Getenv("COMPOSE_FILE") == ""
	if len(f.files) > 0 {
		a.Talk("using %s", strings.Join(f.files, ", "))
	}

	return nil
}

// registerPull adds the flag of the commands that resolve image tags.
func (f *fileFlags) registerPull(command *cobra.Command) {
	command.Flags().BoolVar(&f.pull, "pull", false, "update each image to the one that its tag points to now")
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

// Desired is a workload as defined in a file.
type Desired struct {
	Key     string
	Spec    *workload.Spec
	Encoded []byte
	Place   string // file:line
	note    string // printed once all files are valid
	// Environment holds plaintext secrets and files until the daemon seals them.
	Environment  []byte
	Launch       []byte                   // settings that workload.Split moved from spec into environment
	Base         [32]byte                 // the file's env_digest
	IsRestored   bool                     // it returns together with its data
	IsEdit       bool                     // the spec is derived from the stored one
	basis        string                   // for a one-off job, a changed kind or a new service, the key of the workload whose image it runs
	pull         bool                     // resolve the image's tag even if it is already pinned
	files        *filetree.Project        // reads the sources
	sources      map[string]workload.Fill // by volume
	imports      volumes.Import           // see fileFlags
	fills        []*volumes.Fill          // those of the sources that no earlier workload shares
	awaitImport  bool                     // see fileFlags
	isPinnedAnew bool                     // this command has resolved the image
	isPushed     bool                     // this command has chosen an image that no registry has
	IsInspected  bool                     // the image's configuration has been read
	FromCompose  bool                     // it is a service of a Compose file
	mounts       []string                 // see mountPaths
	Replaces     string                   // the key of the same Compose service, if it had another kind
}

func (d *Desired) addNote(format string, arguments ...any) {
	d.note = strings.TrimPrefix(d.note+"\n"+fmt.Sprintf(format, arguments...), "\n")
}

func printWorkloadNotes(a *client.App, all []Desired) {
	var notes []string
	for _, d := range all {
		notes = append(notes, d.note)
	}
	a.TalkGrouped(notes)
}

// complete adds to the workloads what their files leave open: image digests, and the backing and kind of
// volumes. Earlier choices, which the cluster's workloads record, are kept.
func complete(a *client.App, all []Desired, pull bool) error {
	for i := range all {
		all[i].pull = all[i].pull || pull
	}

	return a.With(func(s *client.Session) error {
		stored, unsigned, err := readRelated(s, all)
		if err != nil {
			return err
		}

		tags := images.NewTagResolver(s)
		if err := inspectPinnedImages(tags, stored, all); err != nil {
			return err
		}
		if err := resolveImages(a, tags, stored, unsigned, all); err != nil {
			return err
		}
		return chooseVolumes(s, stored, all)
	})
}

func hasVolumes(all []Desired) bool {
	return slices.ContainsFunc(all, func(d Desired) bool { return len(d.Spec.Volumes) > 0 })
}

// readRelated returns, by key, the stored specs that can affect complete, and which of them lack a valid signature.
func readRelated(s *client.Session, all []Desired) (stored map[string]*workload.Spec, unsigned map[string]bool, err error) {
	keys, err := client.Agree(s, "the users of the volumes", func(host *client.Session) ([]string, error) {
		if !hasVolumes(all) {
			return relatedKeys(nil, all), nil
		}

		status, err := host.Status(false)
		return relatedKeys(status, all), err
	})
	if err != nil {
		return nil, nil, err
	}

	stored = map[string]*workload.Spec{}
	unsigned = map[string]bool{}
	for _, key := range keys {
		held, err := s.Get(key)
		if err != nil {
			return nil, nil, err
		}

		for _, v := range client.LiveValues(held) {
			if spec, err := workload.Decode(v.Value); err == nil {
				stored[key] = spec
				unsigned[key] = held.IsUnsigned
			}
		}
	}

	return stored, unsigned, nil
}

// chooseVolumes decides on the awaited data and the kind of each volume.
func chooseVolumes(s *client.Session, stored map[string]*workload.Spec, all []Desired) (err error) {
	var status client.Agreed
	readStatus := func() (_ *api.Status, err error) {
		status, err = client.AgreeOnStatus(s, "the volumes", func(status client.Agreed) any { return previewVolumes(status, stored, all) })
		return status.Status(), err
	}

	if hasVolumes(all) {
		_, err = readStatus()
	}
	if err != nil {
		return err
	}

	if err := applyLimits(s, all); err != nil {
		return err
	}
	if err := chooseAwaitedData(status, stored, all); err != nil {
		return err
	}
	return chooseReplication(readStatus, status.Status(), stored, all)
}

// applyLimits gives workloads the limits of the operator's deploy key where their files have none. Hosts refuse them otherwise.
func applyLimits(s *client.Session, all []Desired) error {
	if _, err := client.OperatorKey(s.App); err != nil {
		return nil // a comparison needs no key, and a write reports that it is missing
	}

	o, err := OwnEntry(s)
	if err != nil {
		return err
	}

	for i := range all {
		d := &all[i]
		changes := o.ApplyLimits(d.Spec)
		if len(changes) == 0 {
			continue
		}

		limited := fmt.Sprintf("%s: the deploy key %s limits %s", client.NameOf(d.Key), o.Name, strings.Join(changes, ", and "))
		d.addNote("%s", limited)
		d.Encoded, err = workload.Encode(d.Spec)
		if err != nil {
			return Rejected(limited + ": " + err.Error())
		}
	}

	return nil
}

// previewVolumes returns everything that chooseVolumes concludes from a status. It changes none of its arguments.
func previewVolumes(candidate client.Agreed, stored map[string]*workload.Spec, originals []Desired) (conclusions []any) {
	status := candidate.Status()
	all := slices.Clone(originals)
	for i := range all {
		spec := *all[i].Spec
		spec.Volumes = slices.Clone(spec.Volumes)
		all[i].Spec = &spec
	}

	for _, g := range volumeGroupsOf(all) {
		kind, _ := g.requestedKind() // the error does not depend on the status
		kind = cmp.Or(kind, g.existingKind(status, stored))
		if kind == workload.ReplicationDefault {
			kind = g.chooseKind(status)
		}

		conclusions = append(conclusions, kind)
		for _, d := range g.members {
			conclusions = append(conclusions, d.Spec.Volumes, d.hasGroupIn(status))
		}
	}

	return conclusions
}

// relatedKeys returns the keys whose stored specs can affect complete. status is nil if no workload has volumes.
func relatedKeys(status *api.Status, all []Desired) (keys []string) {
	for _, d := range all {
		if d.needsDigest() || d.Spec.KeepsFiles() {
			keys = append(keys, cmp.Or(d.basis, d.Key))
		}
		if len(d.Spec.Volumes) == 0 {
			continue
		}

		keys = append(keys, d.Key)
		for _, v := range status.Volumes {
			if v.Name == d.Spec.VolumeGroup(d.Key, 0) {
				keys = append(keys, v.Workloads...)
			}
		}
	}

	slices.Sort(keys)
	return slices.Compact(keys)
}

// loadFiles reads and validates all files. It returns either all workloads or one failure that lists every error.
// orphans lists the workloads of a Compose project that its files no longer define.
func loadFiles(a *client.App, flags fileFlags) (all []Desired, orphans []string, err error) {
	if err := flags.useDefaultFiles(a); err != nil {
		return nil, nil, err
	}

	project, err := flags.openProject(a)
	if project != nil {
		all, orphans, err = prepareProject(a, flags, project)
		if err == nil && flags.build != nil {
			err = flags.build(project, all)
		}
	} else if err == nil && len(flags.compose.Services) > 0 {
		err = exit.Errorf(exit.Usage, "unexpected argument %.80q: only services of a Compose file can be named, and a file is given with -f",
			flags.compose.Services[0])
	} else if err == nil {
		all, err = loadKeys(a, flags, func(block workload.Block) (Desired, error) { return flags.prepareBlock(a, block) })
	}

	for i := range all {
		all[i].awaitImport = flags.awaitImport
		all[i].imports = flags.imports
	}

	if err == nil {
		err = complete(a, all, flags.pull)
	}
	if err != nil {
		return nil, nil, err
	}
	if len(all) == 0 {
		a.Talk("%s: no workloads defined", strings.Join(flags.files, ", "))
	}

	printWorkloadNotes(a, all)

	return all, orphans, nil
}

// named prepares a block for commands that need only its key.
func named(block workload.Block) (Desired, error) {
	return Desired{Key: block.Key(), Place: placeOf(block)}, nil
}

func placeOf(block workload.Block) string {
	return strings.TrimSuffix(fmt.Sprintf("%s:%d", block.File, block.Line), ":0") // generated blocks have no line
}

func loadKeys(a *client.App, flags fileFlags, prepare func(workload.Block) (Desired, error)) ([]Desired, error) {
	if len(flags.files) == 0 {
		return nil, exit.Errorf(exit.Usage, "this directory has no compose.yaml\n"+
			"  Specify a configuration file with -f FILE, or -f - for standard input.")
	}

	variables, err := parseVariables(flags.variables)
	if err != nil {
		return nil, err
	}

	var all []Desired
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
				err = fmt.Errorf("%s: %s is already defined at %s", d.Place, client.NameOf(d.Key), places[d.Key])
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
		return nil, Rejected(problems...)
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

func (f fileFlags) prepareBlock(a *client.App, block workload.Block) (Desired, error) {
	d := Desired{Key: block.Key(), Spec: block.Spec, Place: placeOf(block)}
	if err := d.Spec.CheckSupported(); err != nil {
		return d, fmt.Errorf("%s: %s: %w", d.Place, client.NameOf(d.Key), err)
	}

	if f.selfContained {
		if err := checkSelfContained(block); err != nil {
			return d, fmt.Errorf("%s: %s: %w", d.Place, client.NameOf(d.Key), err)
		}
	}

	files := f.sourcesOf(a, block.File)
	d.files = files
	d.sources = map[string]workload.Fill{}
	for _, fill := range block.Fills {
		if fill.IsOnHost {
			d.sources[fill.Volume] = fill
			continue
		}

		fill.Directory = besideFile(block.File, fill.Directory)
		d.sources[fill.Volume] = fill
		if err := files.Admit(fill.Directory); err != nil {
			return d, fmt.Errorf("%s: volume %s: %w", d.Place, fill.Volume, err)
		}
	}

	if err := fillDigest(a, &d, !a.IsRemote() && !f.selfContained); err != nil {
		return d, fmt.Errorf("%s: %w", d.Place, err)
	}
	if err := fetchSources(a, files, &d, block); err != nil {
		return d, err
	}
	if err := workload.CheckKey(d.Key, d.Spec); err != nil {
		return d, fmt.Errorf("%s: %w", d.Place, err)
	}

	encoded, err := workload.Encode(d.Spec)
	if err != nil {
		return d, fmt.Errorf("%s: %s: %w", d.Place, client.NameOf(d.Key), err)
	}

	d.Encoded = encoded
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
func fillDigest(a *client.App, d *Desired, useLocal bool) error {
	path, isModule := strings.CutPrefix(d.Spec.Image, "file://")
	runsLocalFile := d.Spec.Runtime == workload.RuntimeProcess || isModule
	pinned := d.Spec.ImageDigest != [32]byte{}
	if !runsLocalFile || pinned {
		return nil
	}

	if !useLocal {
		if isModule {
			return fmt.Errorf("%s has no sha256, and its module is on the hosts\n"+
				"  Add the digest to the workload.", client.NameOf(d.Key))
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
			return fmt.Errorf("%s has no sha256 and %w", client.NameOf(d.Key), err)
		}
		if a.Digests == nil {
			a.Digests = map[string][sha256.Size]byte{}
		}

		a.Digests[path] = digest
	}

	d.Spec.ImageDigest = digest
	d.note = fmt.Sprintf("%s: pinned to the local binary, sha256 %x", client.NameOf(d.Key), d.Spec.ImageDigest)
	return nil
}

// digestOf hashes a local binary.
func digestOf(files *filetree.Project, path string) (digest [sha256.Size]byte, err error) {
	file, err := files.OpenProgram(path)
	if err != nil {
		return digest, fmt.Errorf("its file cannot be read: %w", err)
	}
	defer file.Close()

	info, err := file.Stat()
	if err != nil {
		return digest, fmt.Errorf("its file cannot be read: %w", err)
	}
	if !info.Mode().IsRegular() || info.Size() == 0 {
		return digest, fmt.Errorf("%s is not an executable file (mode %v, %d bytes)",
			path, info.Mode(), info.Size())
	}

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
