package hostsetup

import (
	"maps"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
)

// Deployed answers questions about the listed projects. It reads and decodes everything once, because a host may list hundreds of
// projects. It needs neither root nor Docker. Each project is named as Compose writes it.
type Deployed struct {
	projects map[string]map[string]*workload.Spec

	isSystem bool
	key      trust.Key // the link's
	keyErr   error
	roster   []trust.Operator
	policy   []operatorLine
}

// DeployedIn describes the projects among some registers.
func DeployedIn(a *client.App, registers *client.Registers) *Deployed {
	d := &Deployed{projects: map[string]map[string]*workload.Spec{}, isSystem: hasSystemCell(a), roster: registers.Operators(), policy: operatorLines()}
	d.key, d.keyErr = client.LinkPublicKey(a)

	for key, spec := range registers.Specs() {
		project := spec.WrittenProject()
		if spec.Client != "" {
			continue
		}
		if d.projects[project] == nil {
			d.projects[project] = map[string]*workload.Spec{}
		}
		d.projects[project][key] = spec
	}
	return d
}

// Workloads returns the workloads of a project by key, without its one-off jobs.
func (d *Deployed) Workloads(project string) map[string]*workload.Spec { return d.projects[project] }

// specs is like Workloads, in the order of the keys.
func (d *Deployed) specs(project string) (specs []*workload.Spec) {
	all := d.projects[project]
	for _, key := range slices.Sorted(maps.Keys(all)) {
		specs = append(specs, all[key])
	}
	return specs
}

// LacksKey reports whether GrantKeys would give the link's key more for a project.
func (d *Deployed) LacksKey(project string) bool {
	specs := d.specs(project)
	if !d.isSystem || len(specs) == 0 {
		return false
	}
	return d.keyErr != nil || len(grants(d.roster, d.key, linkName, d.policy, specs)) > 0
}

// NeedsAdmin reports whether the link's key can only run commands in a project, because no deploy key may sign its workloads.
func (d *Deployed) NeedsAdmin(project string) bool {
	_, err := widened(trust.Operator{Role: trust.RoleDeploy}, d.specs(project))
	return err != nil
}
