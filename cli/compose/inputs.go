package compose

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/compose-spec/compose-go/v2/dotenv"
	"github.com/compose-spec/compose-go/v2/types"

	"colloid.net/internal/safepath"
)

// noteNamed finds the files that need no consent, because the operator has named them.
func (p *Project) noteNamed(o Options) {
	names := o.EnvFiles
	if !o.Discovered {
		names = slices.Concat(names, o.Files)
	}

	for _, name := range names {
		path, _ := filepath.Abs(name) // loading the project reports a missing working directory
		p.named = append(p.named, path)
	}
}

// readOnce admits a file, and returns its content. A later call gets the same content, even if the file has changed.
func (p *Project) readOnce(name string, limit int) ([]byte, error) {
	path, err := filepath.Abs(name)
	if err != nil {
		return nil, err
	}

	open := p.files.OpenInput
	if slices.Contains(p.named, path) {
		open = p.files.OpenNamed
	}
	if filepath.IsAbs(name) {
		path = name // Abs has dropped "link/..", which the kernel follows
	}
	if text, isRead := p.texts[path]; isRead {
		return readAtMost(bytes.NewReader(text), name, limit)
	}

	file, err := open(name)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	text, err := readAtMost(file, name, limit)
	if err != nil {
		return nil, err
	}
	if !p.expansion.spend(string(text)) {
		return nil, fmt.Errorf("%s: %w", name, p.expansion.err)
	}

	if p.texts == nil {
		p.texts = safepath.Snapshot{}
	}
	p.texts[path] = text
	return text, nil
}

// resolveFiles reads env_file and label_file of the enabled services. compose-go would open those by name.
func (p *Project) resolveFiles(model *types.Project) error {
	for _, name := range sorted(model.Services) {
		s := model.Services[name]
		containers := []*types.ContainerSpec{&s.ContainerSpec}
		for i := range s.PreStart {
			containers = append(containers, &s.PreStart[i].ContainerSpec)
		}

		for _, c := range containers {
			if err := p.resolveEnvironment(c, model.Environment); err != nil {
				return fmt.Errorf("service %s: env_file: %w", name, err)
			}
			if err := p.resolveLabels(c); err != nil {
				return fmt.Errorf("service %s: label_file: %w", name, err)
			}
		}
		model.Services[name] = s
	}
	return nil
}

// resolveEnvironment adds the variables of a container's files. A reference there finds the project's variables first, and then the
// container's own, which also outrank those of the files.
func (p *Project) resolveEnvironment(c *types.ContainerSpec, project types.Mapping) error {
	own := c.Environment.Resolve(project.Resolve)
	variables := own.ToMapping()
	var known types.Mapping
	if len(c.EnvFiles) > 0 {
		known = project.Clone().Merge(variables)
	}

	for _, file := range c.EnvFiles {
		err := p.addVariables(variables, known, file.Path, file.Format)
		isOptional := errors.Is(err, fs.ErrNotExist) && !bool(file.Required)
		if err != nil && !isOptional {
			return err
		}
	}

	c.Environment = variables.ToMappingWithEquals().OverrideBy(own)
	return nil
}

// resolveLabels adds the labels of a container's files. A reference there finds only the labels of those files.
func (p *Project) resolveLabels(c *types.ContainerSpec) error {
	if len(c.LabelFiles) == 0 {
		return nil
	}

	labels := types.Mapping{}
	for _, path := range c.LabelFiles {
		if err := p.addVariables(labels, labels.Clone(), path, dotenv.DotEnv); err != nil {
			return err
		}
	}

	c.Labels = types.Labels(types.Mapping(c.Labels).Clone().Merge(labels))
	return nil
}
