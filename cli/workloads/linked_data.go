package workloads

import (
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/workload"
)

// checkLinkedData refuses to split one directory's files into two volumes, which would not see each other's writes. It spares a pair
// that the cluster has already.
func (p *placedProject) checkLinkedData(a *client.App) error {
	exists := func(name string) bool { return p.groups[name] != "" }
	willExist := func(name string) bool {
		return exists(name) || slices.ContainsFunc(p.blocks, func(b workload.Block) bool { return findVolume(b.Spec, name) != nil })
	}

	var problems []string
	for _, pair := range p.LinkedData() {
		first, second := pair.Volumes[0], pair.Volumes[1]
		isDeployed := exists(first) && exists(second)
		if willExist(first) && willExist(second) && !isDeployed {
			problems = append(problems, pair.Problem)
		}
	}
	if len(problems) == 0 {
		return nil
	}

	a.NoteRefusal("linked-data")
	return exit.Rejected(problems...)
}
