package compose

import (
	"cmp"
	"slices"

	"github.com/compose-spec/compose-go/v2/types"

	"colloid.net/cli/filetree"
	"colloid.net/internal/workload"
)

// Resource is a volume or a network that a service uses.
type Resource struct {
	Name string // in the cluster
	Key  string // in the file's top-level section; "" for a bind mount or an anonymous volume
	// IsExplicit is set if the operator has chosen the name, which may then be that of another project's resource.
	IsExplicit bool
}

func (p *Project) resource(key, name string, external types.External) Resource {
	return Resource{Name: NativeName(name), Key: key, IsExplicit: bool(external) || name != p.Spelling+"_"+key}
}

// Volumes returns the volumes whose group the file leaves open. It reports no problems.
func (p *Project) Volumes() (all []Resource) {
	declared := map[string]Resource{}
	for _, key := range sorted(p.model.Volumes) {
		r := p.resource(key, p.model.Volumes[key].Name, p.model.Volumes[key].External)
		declared[r.Name] = r
	}

	isListed := map[string]bool{}
	for _, service := range sorted(p.model.Services) {
		s := p.translatePartly(p.model.Services[service], p.files.WithoutConsent())
		for _, name := range s.volumes {
			if s.native()["group"] == nil && !isListed[name] {
				isListed[name] = true
				all = append(all, cmp.Or(declared[name], Resource{Name: name}))
			}
		}
	}
	return all
}

// Networks returns the networks that the enabled services join.
func (p *Project) Networks() (all []Resource) {
	for _, key := range sorted(p.model.Networks) {
		all = append(all, p.resource(key, p.model.Networks[key].Name, p.model.Networks[key].External))
	}
	return all
}

// SpellingsOf returns the chosen names of the volumes and networks that a converted service uses.
func (p *Project) SpellingsOf(spec *workload.Spec) (all []workload.Spelling) {
	for _, key := range sorted(p.model.Volumes) {
		config := p.model.Volumes[key]
		r := p.resource(key, config.Name, config.External)
		isIt := func(v workload.Volume) bool { return v.Name == r.Name }
		if r.IsExplicit && slices.ContainsFunc(spec.Volumes, isIt) {
			all = append(all, workload.Spelling{Name: r.Name, Written: config.Name})
		}
	}

	for _, key := range sorted(p.model.Networks) {
		config := p.model.Networks[key]
		r := p.resource(key, config.Name, config.External)
		if r.IsExplicit && slices.Contains(spec.Networks, r.Name) {
			all = append(all, workload.Spelling{IsNetwork: true, Name: r.Name, Written: config.Name})
		}
	}
	return all
}

// translatePartly translates a service, and leaves out the keys that have problems.
func (p *Project) translatePartly(config types.ServiceConfig, files *filetree.Project) *service {
	scratch := func(files *filetree.Project) *Project {
		return &Project{
			Name: p.Name, Spelling: p.Spelling, Used: map[string]bool{}, model: p.model, index: p.index, files: files, absolute: p.absolute,
			live: p.live, anonymous: map[string]bool{},
		}
	}

	// All services share the rules and the data sources. Only Convert may report their problems.
	if p.partial == nil {
		p.partial = scratch(p.files)
		p.partial.readRules()
	}
	own := scratch(files)
	own.rules, own.entryPoints, own.knownData = p.partial.rules, p.partial.entryPoints, p.partial.data()

	s := &service{ServiceConfig: config, project: own}
	s.translate()
	return s
}

// PartialService returns the service with a workload name, in any profile, as far as it can be converted. That shows which local files it
// mounts, but must not be deployed. ok is false if there is no result.
func (p *Project) PartialService(name string) (_ workload.Block, ok bool) {
	if !p.Defines(name) {
		return workload.Block{}, false
	}

	config, isEnabled := p.model.Services[p.index.services[name]]
	if !isEnabled {
		config = p.model.DisabledServices[p.index.services[name]]
	}

	s := p.translatePartly(config, p.files)
	s.extend()
	blocks, err := workload.Parse(p.file, []byte(s.text()))
	if err != nil {
		return workload.Block{}, false
	}

	s.markHostCopies(blocks[0])
	return blocks[0], true
}

// SplitCommand splits a command line into words, as Compose does for `entrypoint`. The result is not nil.
func SplitCommand(line string) ([]string, error) {
	var words types.ShellCommand
	err := words.DecodeMapstructure(line)
	return append([]string{}, words...), err
}
