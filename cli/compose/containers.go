package compose

import (
	"cmp"
	"fmt"
	"path/filepath"

	"github.com/compose-spec/compose-go/v2/types"

	"colloid.net/cli/docker/movedlist"
)

// Containers returns the containers that Docker Compose would create for the services of all profiles. A service with a scale
// of 0 has the name that it would get from `--scale`.
func (p *Project) Containers() (all []movedlist.Container) {
	services := p.model.AllServices()
	for _, name := range sorted(services) {
		s := services[name]
		for number := 1; number <= max(1, s.GetScale()); number++ {
			all = append(all, movedlist.Container{
				Name:    cmp.Or(s.ContainerName, fmt.Sprintf("%s-%s-%d", p.Spelling, name, number)),
				Service: name,
				Number:  number,
				Image:   p.dockerImageOf(s),
			})
		}
	}
	return all
}

// dockerImageOf returns the name that Docker Compose has for a service's image.
func (p *Project) dockerImageOf(s types.ServiceConfig) string {
	return cmp.Or(s.Image, p.Spelling+"-"+s.Name)
}

// AbsoluteFiles returns the absolute paths of the Compose files, or nil if one of them is standard input.
func (p *Project) AbsoluteFiles() (paths []string) {
	for _, file := range p.Files {
		path, err := filepath.Abs(file)
		if err != nil || file == "-" {
			return nil
		}
		paths = append(paths, path)
	}
	return paths
}

// AllServices returns the names of the services of all profiles, sorted.
func (p *Project) AllServices() []string { return sorted(p.model.AllServices()) }
