package compose

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"path/filepath"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/cli"
	"github.com/compose-spec/compose-go/v2/consts"
	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/types"
	"github.com/compose-spec/compose-go/v2/utils"
	"go.yaml.in/yaml/v4"
)

// openFiles loads a project as docker compose does.
func (p *Project) openFiles(o Options) (*types.Project, error) {
	environment := cli.ProjectOptionsFn(cli.WithOsEnv)
	if o.IgnoresEnvironment {
		environment = cli.WithEnv([]string{"PWD=" + o.Directory})
	}

	options, err := cli.NewProjectOptions(o.Files, cli.WithWorkingDirectory(o.Directory), cli.WithEnv(o.Variables), environment,
		cli.WithEnvFiles(o.EnvFiles...), p.withDotEnv, cli.WithName(o.Name))
	if err != nil {
		return nil, err
	}

	details, err := p.readFiles(options, o.Input)
	if err != nil {
		return nil, err
	}

	var loading *loader.Options
	name, isExplicit := nameOf(o, details)
	configure := func(l *loader.Options) {
		loading = l
		l.SetProjectName(name, isExplicit)
		l.SkipValidation = o.MaySkipSchema
		l.SkipResolveEnvironment, l.SkipResolveLabels = true, true // see resolveFiles
		l.Profiles = profilesOf(o, details.Environment)
		l.ConvertWindowsPaths = utils.StringToBool(details.Environment["COMPOSE_CONVERT_WINDOWS_PATHS"])
	}

	var document map[string]any
	r := &references{project: p, details: details}
	load := func() (err error) {
		document, err = loader.LoadModelWithContext(context.Background(), details,
			configure, p.recordVariables, p.recordAbsolute, p.expansion.install, r.install)
		return cmp.Or(r.err, p.expansion.err, err)
	}

	err = load()
	if errors.Is(err, errHasReferences) {
		r.err = nil
		err = r.confine(load)
	}

	p.inputs = slices.Concat(options.ConfigPaths, options.EnvFiles, r.followed)
	if err != nil {
		return nil, err
	}
	if o.MaySkipSchema && hasDoubtfulName(document, details.ConfigFiles) {
		return nil, errNeedsSchema
	}
	return bind(document, loading, details)
}

// readFiles reads the Compose files of a project. input is the content of the file named "-".
func (p *Project) readFiles(options *cli.ProjectOptions, input []byte) (details types.ConfigDetails, err error) {
	details.Environment = options.Environment
	details.WorkingDir, err = options.GetWorkingDir()
	if err != nil {
		return details, err
	}

	for _, name := range options.ConfigPaths {
		file := types.ConfigFile{Filename: name}
		if name == "-" {
			file.Content, err = p.readText(bytes.NewReader(input), name)
		} else {
			file.Filename, _ = filepath.Abs(name) // GetWorkingDir has found the working directory
			file.Content, err = p.readFile(file.Filename)
		}
		if err != nil {
			return details, err
		}

		details.ConfigFiles = append(details.ConfigFiles, file)
	}
	return details, nil
}

// readFile is like readText for a path, which it admits.
func (p *Project) readFile(name string) ([]byte, error) {
	text, err := p.readOnce(name, composeSizeMax)
	if err != nil {
		return nil, err
	}
	return p.readText(bytes.NewReader(text), name)
}

// nameOf returns the arguments of loader.Options.SetProjectName. A file's name key outranks only the directory's name.
func nameOf(o Options, details types.ConfigDetails) (name string, isExplicit bool) {
	if name := cmp.Or(o.Name, details.Environment[consts.ComposeProjectName]); name != "" {
		return name, true
	}

	// A name that is empty after interpolation is an error, and must not select another project.
	hasName := slices.ContainsFunc(details.ConfigFiles, func(file types.ConfigFile) bool {
		var top struct{ Name string }
		return yaml.Unmarshal(file.Content, &top) == nil && top.Name != ""
	})
	if hasName {
		return "", false
	}
	return loader.NormalizeProjectName(filepath.Base(details.WorkingDir)), false
}

func profilesOf(o Options, variables types.Mapping) []string {
	if len(o.Profiles) > 0 {
		return o.Profiles
	}

	var profiles []string
	for name := range strings.SplitSeq(variables[consts.ComposeProfiles], ",") {
		profiles = append(profiles, strings.TrimSpace(name))
	}
	return profiles
}
