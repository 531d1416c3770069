package compose

import (
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"colloid.net/internal/workload"
)

// VolumeMount is an entry under a service's `volumes` that mounts a named or an anonymous volume.
type VolumeMount struct {
	Workload, Path string
	Name           string // in the cluster
	IsAnonymous    bool
	IsExternal     bool
	IsPart         bool // it has a subpath
}

// VolumeMounts returns the entries of the enabled services.
func (p *Project) VolumeMounts() (all []VolumeMount) {
	for _, service := range sorted(p.model.Services) {
		for _, m := range p.model.Services[service].Volumes {
			if m.Type != types.VolumeTypeVolume {
				continue
			}

			config, target := p.model.Volumes[m.Source], absolute("/", m.Target)
			all = append(all, VolumeMount{
				Workload: p.WorkloadName(service), Path: target, Name: p.volumeName(config, service, target),
				IsAnonymous: m.Source == "", IsExternal: bool(config.External), IsPart: orZero(m.Volume).Subpath != "",
			})
		}
	}
	return all
}

// AnonymousName returns the name in the cluster of a workload's anonymous volume.
func AnonymousName(workload, path string) string { return NativeName(workload + path) }

// KeepImageVolumes tells Convert which volumes a deployed workload has got for the VOLUMEs of its image. They tie the service to
// their group. The caller mounts them, because at the first deploy they are known only after the conversion.
func (p *Project) KeepImageVolumes(name string, volumes []workload.Volume) {
	if p.imageVolumes == nil {
		p.imageVolumes = map[string][]workload.Volume{}
	}
	p.imageVolumes[name] = volumes
}

// imageVolumes returns those of the service's volumes from KeepImageVolumes in whose place the file mounts nothing.
func (s *service) imageVolumes() []workload.Volume {
	var targets []string
	for _, m := range s.Volumes {
		targets = append(targets, absolute("/", m.Target))
	}
	for _, t := range s.Tmpfs {
		path, _, _ := strings.Cut(t, ":")
		targets = append(targets, absolute("/", path))
	}

	kept := slices.Clone(s.project.imageVolumes[s.project.WorkloadName(s.Name)])
	return slices.DeleteFunc(kept, func(v workload.Volume) bool { return slices.Contains(targets, v.MountPath) })
}

// groupedVolumes returns the names of all volumes that decide the service's group.
func (s *service) groupedVolumes() []string {
	names := slices.Clone(s.volumes)
	for _, v := range s.imageVolumes() {
		names = append(names, v.Name)
	}
	return names
}

// MergesImageVolume reports whether Convert has failed because the volume for an image's VOLUME would join another group.
func (p *Project) MergesImageVolume() bool { return p.mergesImageVolume }

// failToMerge refuses a service that would need the data of several groups. volumes has the names that have led to those.
func (s *service) failToMerge(groups, volumes []string, services []*service) {
	remedy := "mount a new volume in place of one, and copy the data with `colloid volumes export` and `import`"
	for _, other := range services {
		for _, v := range other.imageVolumes() {
			if slices.Contains(volumes, v.Name) {
				s.project.mergesImageVolume = true
				remedy += ". If " + other.Name + " does not need the data in its image's VOLUME " + v.MountPath +
					", first deploy that service with `tmpfs: [" + v.MountPath + "]` as its only change"
			}
		}
	}
	s.fail("volumes", "the existing volume groups %s cannot be merged; %s", strings.Join(groups, " and "), remedy)
}
