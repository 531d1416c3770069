package compose

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"github.com/compose-spec/compose-go/v2/types"
)

// Model returns the enabled part of the project, in which all paths are absolute.
func (p *Project) Model() *types.Project { return p.model }

// IsWrittenAbsolute reports whether the files name the source of a bind mount by its absolute path.
func (p *Project) IsWrittenAbsolute(source string) bool { return p.absolute[source] }

// Services returns the names of the enabled services, dependencies first.
func (p *Project) Services() []string { return p.dependencyOrder() }

// Depth returns the length of the longest chain of dependencies below a service.
func (p *Project) Depth(service string) int { return p.index.depths[service] }

// ServiceOf returns the name of the enabled service that has a workload name, or "".
func (p *Project) ServiceOf(name string) string {
	return p.model.Services[p.index.services[name]].Name
}

// BuildsImage reports whether an enabled service builds the image of the service that has a workload name.
func (p *Project) BuildsImage(name string) bool {
	return p.index.built[p.imageOf(p.model.Services[p.ServiceOf(name)])]
}

// Scale overrides the number of a service's containers.
func (p *Project) Scale(service string, containers int) error {
	s, err := p.model.GetService(service)
	if err != nil {
		return err
	}

	s.SetScale(containers)
	p.model.Services[service] = s
	return nil
}

// IsDisposable reports whether `docker compose down --volumes` would delete the data of the volume with a native name.
// It keeps bind mounts, external volumes, and the volumes that no enabled service mounts.
func (p *Project) IsDisposable(volume string) bool { return slices.Contains(p.disposable, volume) }

func (p *Project) disposableVolumes(model *types.Project) (names []string) {
	for _, s := range model.Services {
		names = append(names, p.leaseOf(s.Name))
		for _, m := range s.Volumes {
			config := model.Volumes[m.Source]
			if m.Type == types.VolumeTypeVolume && !config.External {
				names = append(names, p.volumeName(config, s.Name, absolute("/", m.Target)))
			}
		}
	}
	return names
}

// volumeName returns the native name of a volume. An anonymous one has the zero config.
func (p *Project) volumeName(config types.VolumeConfig, service, target string) string {
	return NativeName(cmp.Or(config.Name, AnonymousName(p.WorkloadName(service), target)))
}

func (p *Project) leaseOf(service string) string { return p.WorkloadName(service + "-lease") }

// Lists has the formats of Render that print one name on each line.
var Lists = []string{"services", "volumes", "networks", "profiles", "images"}

// Render returns the output of `docker compose config` for some services, or for all. format is yaml, json or one of Lists.
func (p *Project) Render(format string, services []string) ([]byte, error) {
	model, err := p.written.WithSelectedServices(services)
	if err != nil {
		return nil, err
	}

	model = model.WithoutUnnecessaryResources()
	for name, s := range model.Services {
		s.EnvFiles = nil // the environment has their variables
		model.Services[name] = s
	}

	var text []byte
	switch format {
	case "yaml":
		text, err = model.MarshalYAML()
	case "json":
		text, err = model.MarshalJSON()
	default:
		for _, name := range p.list(model, format) {
			text = fmt.Appendln(text, name)
		}
		return text, nil
	}
	return bytes.ReplaceAll(text, []byte("$"), []byte("$$")), err // the output is a Compose file again
}

func (p *Project) list(model *types.Project, kind string) (names []string) {
	switch kind {
	case "volumes":
		return sorted(model.Volumes)
	case "networks":
		return sorted(model.Networks)
	case "profiles":
		return slices.Sorted(slices.Values(model.AllServices().GetProfiles()))
	case "images":
		for _, name := range sorted(model.Services) {
			names = append(names, p.dockerImageOf(model.Services[name]))
		}
		return names
	}
	return sorted(model.Services)
}

// DockerNetworks returns Docker's names for the networks that the enabled services join, sorted.
func (p *Project) DockerNetworks() (names []string) {
	for _, s := range p.model.Services {
		for key := range s.Networks {
			names = append(names, p.model.Networks[key].Name)
		}
	}

	slices.Sort(names)
	return slices.Compact(names)
}

// DefiningFiles returns the paths of the Compose files, and of the files with variables and labels.
func (p *Project) DefiningFiles() []string {
	files := slices.Clone(p.inputs)
	for _, s := range p.model.Services {
		files = append(files, s.LabelFiles...)
		for _, file := range s.EnvFiles {
			files = append(files, file.Path)
		}
	}
	return files
}

// LacksRestart reports whether the file leaves the restart policy of a workload open.
func (p *Project) LacksRestart(name string) bool {
	s := p.model.Services[p.ServiceOf(name)]
	native, _ := s.Extensions[extension].(map[string]any)
	return s.Restart == "" && orZero(orZero(s.Deploy).RestartPolicy).Condition == "" && native["restart"] == nil
}
