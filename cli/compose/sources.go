package compose

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/compose-spec/compose-go/v2/consts"
	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/paths"
	"github.com/compose-spec/compose-go/v2/types"
	"go.yaml.in/yaml/v4"

	"colloid.net/internal/safepath"
)

// compose-go opens the files of include and extends by name, and has no hook for that. So a first load stops at the first such key, when
// compose-go has yet to follow any and has completed the variables with the project's name. This file then finds, admits and reads all
// those files. For root, the second load runs in a snapshot of them, where no other account can exchange one.

// errHasReferences ends the first load.
var errHasReferences = errors.New("the project refers to other Compose files")

// references finds the files that include and extends name, at any depth. Once it has an error, it is a loader.ResourceLoader that
// claims every path and fails.
type references struct {
	project *Project
	details types.ConfigDetails

	isChecked   bool
	followed    []string // the files that were found
	directories []string // the values of project_directory that exist
	err         error
}

// scope holds the inputs on which the paths in a Compose file depend.
type scope struct {
	directory string // to which they are relative
	variables types.Mapping
	isBase    bool     // the file is extended, so its includes do not count
	parents   []string // the files that have led here
}

func (r *references) install(o *loader.Options) {
	o.ResourceLoaders = append(o.ResourceLoaders, r)
	o.Listeners = append(o.Listeners, func(string, map[string]any) {
		if !r.isChecked {
			r.isChecked = true
			r.err = r.check()
		}
	})
}

// Accept implements loader.ResourceLoader.
func (r *references) Accept(string) bool { return r.err != nil }

// Load implements loader.ResourceLoader.
func (r *references) Load(context.Context, string) (string, error) { return "", r.err }

// Dir implements loader.ResourceLoader.
func (r *references) Dir(string) string { return "" }

// check returns errHasReferences if it has found a file that compose-go would open.
func (r *references) check() error {
	for _, file := range r.details.ConfigFiles {
		if err := r.follow(file.Filename, scope{directory: r.details.WorkingDir, variables: r.details.Environment}); err != nil {
			return err
		}
	}

	if len(r.followed) > len(r.details.ConfigFiles) {
		return errHasReferences
	}
	return nil
}

// confine calls load, which can then open only the files that have been read.
func (r *references) confine(load func() error) error {
	snapshot := safepath.Snapshot{}
	maps.Copy(snapshot, r.project.texts)
	for _, directory := range r.directories {
		snapshot[directory+"/"] = nil
	}

	err := snapshot.Enter(load)
	if errors.Is(err, safepath.ErrNoView) {
		return load()
	}
	return err
}

// follow reads a file, and those that it refers to.
func (r *references) follow(file string, s scope) error {
	// A file may extend its own services. compose-go reports any other cycle.
	identity := fmt.Sprint(file, s.directory, len(s.variables), s.isBase)
	if slices.Contains(s.parents, identity) {
		return nil
	}
	if len(s.parents) >= depthMax {
		return fmt.Errorf("%s: include and extends are nested more than %d deep", file, depthMax)
	}
	if len(r.followed) > referencesMax {
		return fmt.Errorf("%s: include and extends name a file more than %d times", file, referencesMax)
	}
	s.parents = append(slices.Clone(s.parents), identity)
	r.followed = append(r.followed, file)

	text, err := r.read(file)
	if err != nil {
		return err
	}
	documents, err := splitDocuments(text)
	if err != nil {
		return fmt.Errorf("failed to parse %s: %w", file, err)
	}

	// Each document is followed by itself, because a later one can reset the includes of an earlier one.
	for _, document := range documents {
		model, err := s.parse(file, document, &r.project.expansion)
		if err != nil {
			return err
		}
		if err := r.followIncludes(model, s); err != nil {
			return err
		}
		if err := r.followExtends(model, s); err != nil {
			return err
		}
	}
	return nil
}

// read returns the text of a Compose file. compose-go reports a missing file, if it needs it.
func (r *references) read(name string) ([]byte, error) {
	for _, file := range r.details.ConfigFiles {
		if file.Filename == name {
			return file.Content, nil
		}
	}

	text, err := r.project.readFile(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, r.project.files.Admit(name) // it refuses a path that only the kernel can follow, as in /proc
	}
	return text, err
}

// splitDocuments returns the YAML documents of a file.
func splitDocuments(text []byte) (documents [][]byte, err error) {
	for decoder := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var node yaml.Node
		if err := decoder.Decode(&node); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return nil, err
		}

		document, err := yaml.Marshal(&node)
		if err != nil {
			return nil, err
		}
		documents = append(documents, document)
	}

	if len(documents) == 1 {
		return [][]byte{text}, nil
	}
	return documents, nil
}

// parse returns one document as compose-go sees it before it opens any other file.
func (s scope) parse(file string, document []byte, e *expansion) (map[string]any, error) {
	// compose-go refuses a model without keys, so an empty section comes first.
	files := []types.ConfigFile{{Filename: file, Content: []byte("services: {}")}, {Filename: file, Content: document}}
	details := types.ConfigDetails{WorkingDir: s.directory, ConfigFiles: files, Environment: s.variables.Clone()}

	model, err := loader.LoadModelWithContext(context.Background(), details, e.install, func(o *loader.Options) {
		o.SetProjectName(s.variables[consts.ComposeProjectName], true)
		o.SkipInclude, o.SkipExtends, o.ResolvePaths = true, true, false
		o.SkipValidation, o.SkipNormalization, o.SkipDefaultValues = true, true, true
	})
	return model, cmp.Or(e.err, err)
}

// depthMax bounds a chain of files, which links could make endless.
const depthMax = 32

func (r *references) followExtends(model map[string]any, s scope) error {
	var bases []string
	for _, section := range []string{"services", "jobs"} {
		services, _ := model[section].(map[string]any)
		for _, service := range services {
			// In a file that is itself extended, compose-go expands ~.
			if path, isSet := entryOf(entryOf(service, "extends"), "file").(string); isSet {
				bases = append(bases, beside(s.directory, path), beside(s.directory, paths.ExpandUser(path)))
			}
		}
	}

	slices.Sort(bases)
	for _, base := range slices.Compact(bases) {
		inner := s
		inner.directory, inner.isBase = filepath.Dir(base), true
		if err := r.follow(base, inner); err != nil {
			return err
		}
	}
	return nil
}

func (r *references) followIncludes(model map[string]any, s scope) error {
	if s.isBase {
		return nil
	}

	entries, _ := model["include"].([]any)
	for _, entry := range entries {
		if path, isShort := entry.(string); isShort {
			entry = map[string]any{"path": path}
		}

		var include types.IncludeConfig
		if err := loader.Transform(entry, &include); err != nil {
			return fmt.Errorf("include: %w", err)
		}
		if err := r.followInclude(include, s); err != nil {
			return err
		}
	}
	return nil
}

// followInclude finds the same files as loader.ApplyInclude.
func (r *references) followInclude(include types.IncludeConfig, s scope) error {
	var files []string
	for _, path := range include.Path {
		files = append(files, beside(s.directory, path))
	}
	if len(files) == 0 {
		return errors.New("include: an entry has no path")
	}

	inner := scope{directory: filepath.Dir(files[0]), parents: s.parents}
	if include.ProjectDirectory != "" {
		inner.directory = beside(s.directory, include.ProjectDirectory)
	}
	if info, err := os.Stat(inner.directory); err == nil && info.IsDir() {
		r.directories = append(r.directories, inner.directory)
	}

	var envFiles []string
	for _, path := range include.EnvFile {
		envFiles = append(envFiles, filepath.Clean(beside(s.directory, path)))
	}
	if path := filepath.Join(inner.directory, ".env"); len(envFiles) == 0 && isFile(path) {
		envFiles = []string{path}
	}

	variables, err := r.project.readVariables(s.variables, envFiles...)
	if err != nil {
		return fmt.Errorf("include: %w", err)
	}

	r.followed = append(r.followed, envFiles...)
	inner.variables = s.variables.Clone().Merge(variables)
	for _, file := range files {
		if err := r.follow(file, inner); err != nil {
			return err
		}
	}
	return nil
}

// entryOf returns an entry of a YAML mapping, or nil.
func entryOf(mapping any, key string) any {
	entries, _ := mapping.(map[string]any)
	return entries[key]
}

// beside joins a relative path to a directory. Like compose-go, it leaves an absolute one as it is.
func beside(directory, path string) string {
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(directory, path)
}

func isFile(path string) bool {
	info, err := os.Stat(path)
	return err == nil && !info.IsDir()
}
