package move

import (
	"path"
	"slices"

	"colloid.net/cli/docker/engine"
	"colloid.net/cli/plan"
)

// declareAnonymousVolumes gives the workloads a volume wherever their containers have an anonymous one that the file does not list.
// The containers count, and not their images: Compose hands a volume on even if a later image no longer declares it.
func (m *Move) declareAnonymousVolumes() {
	for i := range m.Workloads {
		d := &m.Workloads[i]
		for _, target := range m.survey.undeclaredPaths(d) {
			d.Key = m.Declare(d.Name(), target)
		}
	}
}

// undeclaredPaths returns where a service's only container has an anonymous volume, and the file neither keeps nor gives up data.
func (s *survey) undeclaredPaths(d *plan.Desired) (paths []string) {
	containers := s.containersOf(*d)
	if len(containers) != 1 {
		return nil
	}

	for _, m := range containers[0].Mounts {
		target := path.Clean(m.Destination)
		isAnonymous := m.Type == "volume" && engine.IsAnonymous(m.Name)
		if isAnonymous && !slices.Contains(d.Mounts, target) && !isKept(d.Spec, target) {
			paths = append(paths, target)
		}
	}

	slices.Sort(paths)
	return paths
}

// followKinds notes the workloads whose key has changed since Find, because their images have given them a first volume.
func (m *Move) followKinds(goal plan.Goal) {
	for _, d := range goal.Workloads {
		at := slices.IndexFunc(m.Workloads, func(old plan.Desired) bool { return old.Name() == d.Name() && old.Key != d.Key })
		if at < 0 {
			continue
		}

		if image, exists := m.images[m.Workloads[at].Key]; exists {
			m.images[d.Key] = image
		}
		m.Workloads[at].Key = d.Key
	}
}
