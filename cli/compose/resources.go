package compose

import (
	"cmp"
	"slices"

	"github.com/compose-spec/compose-go/v2/types"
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

	for _, s := range p.sketch() {
		for _, name := range s.volumes {
			r := cmp.Or(declared[name], Resource{Name: name})
			if s.native()["group"] == nil && !slices.Contains(all, r) {
				all = append(all, r)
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

// sketch translates the enabled services without a question, and discards all problems.
func (p *Project) sketch() (all []*service) {
	scratch := &Project{Name: p.Name, Used: map[string]bool{}, model: p.model, files: p.files.WithoutConsent(), absolute: p.absolute}
	scratch.readRules()

	for _, name := range sorted(p.model.Services) {
		s := &service{ServiceConfig: p.model.Services[name], project: scratch}
		s.translate()
		all = append(all, s)
	}
	return all
}
