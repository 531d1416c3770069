package compose

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/types"
)

// ErrNotSelfContained means that a file needs another file or a variable of the local machine, although that was
// ruled out.
var ErrNotSelfContained = errors.New("files and variables of this machine are not available: put the content in the " +
	"text, or run `colloid apply` where they are")

// noFiles is a loader.ResourceLoader that claims every path, so that compose-go's own loader never opens one.
type noFiles struct{}

func (noFiles) Accept(string) bool { return true }

func (noFiles) Dir(string) string { return "/" }

func (noFiles) Load(context.Context, string) (string, error) {
	return "", fmt.Errorf("extends: %w", ErrNotSelfContained)
}

// unnamed is the name that the loader gives a project whose file has none.
const unnamed = "colloid-unnamed-project"

// openSelfContained returns the project in o.Input. It reads no file and no environment variable.
func (p *Project) openSelfContained(o Options) (*types.Project, error) {
	details := types.ConfigDetails{
		WorkingDir:  "/",
		ConfigFiles: []types.ConfigFile{{Filename: "-", Content: o.Input}},
		Environment: types.NewMapping(o.Variables),
	}

	if _, err := p.readText(bytes.NewReader(o.Input), "-"); err != nil {
		return nil, err
	}

	var loading *loader.Options
	confine := func(options *loader.Options) {
		loading = options
		options.SetProjectName(cmp.Or(o.Name, unnamed), o.Name != "")
		options.Profiles = o.Profiles
		options.ResourceLoaders = []loader.ResourceLoader{noFiles{}}
		options.SkipInclude = true
		options.SkipResolveEnvironment = true
		options.SkipResolveLabels = true
	}

	document, err := loader.LoadModelWithContext(context.Background(), details, confine, p.recordVariables, p.expansion.install)
	if err := cmp.Or(p.expansion.err, err); err != nil {
		return nil, err
	}
	if document["include"] != nil {
		return nil, fmt.Errorf("include: %w", ErrNotSelfContained)
	}

	model, err := bind(document, loading, details)
	if err != nil {
		return nil, err
	}

	if model.Name == unnamed {
		return nil, errors.New("the project has no name: add a line such as `name: shop`")
	}

	normalizeVolumes(model)
	return model, checkSelfContained(model)
}

// checkSelfContained rejects the keys that name local files.
func checkSelfContained(model *types.Project) error {
	isBind := func(m types.ServiceVolumeConfig) bool { return m.Type == types.VolumeTypeBind }
	services := model.AllServices()
	for _, name := range sorted(services) {
		switch s := services[name]; {
		case len(s.EnvFiles) > 0:
			return fmt.Errorf("service %s: env_file: %w", name, ErrNotSelfContained)
		case len(s.LabelFiles) > 0:
			return fmt.Errorf("service %s: label_file: %w", name, ErrNotSelfContained)
		case slices.ContainsFunc(s.Volumes, isBind):
			return fmt.Errorf("service %s: volumes: bind mount: %w", name, ErrNotSelfContained)
		}
	}

	for _, name := range sorted(model.Configs) {
		if model.Configs[name].File != "" {
			return fmt.Errorf("config %s: file: %w", name, ErrNotSelfContained)
		}
	}

	for _, name := range sorted(model.Secrets) {
		if model.Secrets[name].File != "" {
			return fmt.Errorf("secret %s: file: %w", name, ErrNotSelfContained)
		}
	}

	return nil
}
