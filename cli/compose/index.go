package compose

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
)

// index has the facts that one service needs about all others. Searching the model for each would take quadratic time.
type index struct {
	services map[string]string           // the services of all profiles, by the names of their workloads
	depths   map[string]int              // see Project.Depth
	aliases  map[string][]string         // the names that links give to each service
	awaited  map[string]bool             // the services whose completion another one waits for
	built    map[string]bool             // the images that an enabled service builds
	volumes  map[string]string           // the keys of the declared volumes, by their native names
	binds    []types.ServiceVolumeConfig // the bind mounts of all profiles, with clean sources
}

func newIndex(p *Project) *index {
	x := &index{
		services: map[string]string{}, depths: map[string]int{}, aliases: map[string][]string{},
		awaited: map[string]bool{}, built: map[string]bool{}, volumes: map[string]string{},
	}

	all := p.model.AllServices()
	for _, name := range sorted(all) {
		x.add(p, all[name])
	}
	for _, name := range p.dependencyOrder() {
		for dependency := range p.model.Services[name].DependsOn {
			x.depths[name] = max(x.depths[name], x.depths[dependency]+1)
		}
	}
	for _, key := range slices.Backward(sorted(p.model.Volumes)) {
		x.volumes[NativeName(p.model.Volumes[key].Name)] = key
	}
	return x
}

func (x *index) add(p *Project, s types.ServiceConfig) {
	for name, dependency := range s.DependsOn {
		x.awaited[name] = x.awaited[name] || dependency.Condition == types.ServiceConditionCompletedSuccessfully
	}
	for _, m := range s.Volumes {
		if m.Type == types.VolumeTypeBind {
			m.Source = filepath.Clean(m.Source)
			x.binds = append(x.binds, m)
		}
	}

	// A disabled service may have the same workload name as an enabled one.
	_, isEnabled := p.model.Services[s.Name]
	if name := p.WorkloadName(s.Name); isEnabled || x.services[name] == "" {
		x.services[name] = s.Name
	}
	if !isEnabled {
		return
	}

	if s.Build != nil {
		x.built[p.imageOf(s)] = true
	}
	for _, link := range s.Links {
		if name, alias, found := strings.Cut(link, ":"); found {
			x.aliases[name] = append(x.aliases[name], alias)
		}
	}
}

// binds returns the bind mounts of the services of all profiles. The caller must not change them.
func (p *Project) binds() []types.ServiceVolumeConfig { return p.index.binds }

// dataIndex has the mounted paths that are to be replicated: those that the project names, and the local directories to which a service
// writes. A change of Project.rules or Project.live discards it.
type dataIndex struct {
	sources  []string            // sorted
	byVolume map[string][]string // several sources for one volume are an error
}

func (p *Project) data() *dataIndex {
	if p.knownData != nil {
		return p.knownData
	}

	d := &dataIndex{byVolume: map[string][]string{}}
	for _, m := range p.binds() {
		if p.holdsData(m) {
			d.sources = append(d.sources, m.Source)
		}
	}

	slices.Sort(d.sources)
	d.sources = slices.Compact(d.sources)
	for _, source := range d.sources {
		name := p.volumeOf(source)
		d.byVolume[name] = append(d.byVolume[name], source)
	}

	p.knownData = d
	return d
}

func (p *Project) holdsData(m types.ServiceVolumeConfig) bool {
	if p.ruleOf(m.Source).meaning == meansReplicate || slices.Contains(p.live, m.Source) {
		return true
	}
	if m.ReadOnly || p.isOnHost(m.Source) || isWithin(p.model.WorkingDir, m.Source) {
		return false
	}

	info, err := os.Stat(m.Source)
	isNew := errors.Is(err, fs.ErrNotExist) && mayBeMissing(m)
	return isNew || (err == nil && info.IsDir())
}

// dataSourceOf returns the outermost data source at or above a path, or "". Mounts that overlap share that volume, and so see
// each other's writes.
func (p *Project) dataSourceOf(path string) (outermost string) {
	for _, above := range lineage(path) {
		_, isSource := slices.BinarySearch(p.data().sources, above)
		if isSource && p.isOnHost(above) == p.isOnHost(path) {
			outermost = above
		}
	}
	return outermost
}

// lineage returns a clean path, and then each directory above it.
func lineage(path string) []string {
	all := []string{path}
	for path != filepath.Dir(path) {
		path = filepath.Dir(path)
		all = append(all, path)
	}
	return all
}
