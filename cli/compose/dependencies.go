package compose

import (
	"fmt"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/types"
)

// bind turns a loaded document into a project. It keeps depends_on from compose-go, whose search for cycles walks every path
// and so takes twice as long for each further service that depends on all earlier ones.
func bind(document map[string]any, options *loader.Options, details types.ConfigDetails) (*types.Project, error) {
	dependencies := map[string]types.DependsOnConfig{}
	services, _ := document["services"].(map[string]any)
	for name, service := range services {
		keys, _ := service.(map[string]any)

		var config types.DependsOnConfig
		if err := loader.Transform(keys["depends_on"], &config); err != nil {
			return nil, fmt.Errorf("service %s: depends_on: %w", name, err)
		}
		dependencies[name] = config
		delete(keys, "depends_on")
	}

	model, err := loader.ModelToProject(document, options, details)
	if err != nil {
		return nil, err
	}

	for _, group := range []types.Services{model.Services, model.DisabledServices} {
		for name, s := range group {
			s.DependsOn = dependencies[name]
			group[name] = s
		}
	}
	return model, checkDependencies(model)
}

// checkDependencies refuses a cycle, and a dependency that is missing.
func checkDependencies(model *types.Project) error {
	isChecked := map[string]bool{}

	var visit func(name string, path []string) error
	visit = func(name string, path []string) error {
		if isChecked[name] {
			return nil
		}
		if i := slices.Index(path, name); i >= 0 {
			return fmt.Errorf("dependency cycle detected: %s -> %s", strings.Join(path[i:], " -> "), name)
		}

		dependencies := model.Services[name].DependsOn
		for _, other := range sorted(dependencies) {
			_, isEnabled := model.Services[other]
			_, isDisabled := model.DisabledServices[other]
			if isDisabled && !dependencies[other].Required {
				continue
			}
			if !isEnabled {
				return fmt.Errorf("service %q depends on undefined service %q", name, other)
			}

			if err := visit(other, append(path, name)); err != nil {
				return err
			}
		}

		isChecked[name] = true
		return nil
	}

	for _, name := range sorted(model.Services) {
		if err := visit(name, nil); err != nil {
			return err
		}
	}
	return nil
}

// inheritedMounts returns the mounts of a service that volumes_from names. Many paths can lead to that service.
func (s *service) inheritedMounts(name string) []ownedMount {
	if mounts, isKnown := s.inherited[name]; isKnown {
		return mounts
	}
	if s.inherited == nil {
		s.inherited = map[string][]ownedMount{}
	}

	s.inherited[name] = s.mountsOf(s.project.model.Services[name])
	return s.inherited[name]
}
