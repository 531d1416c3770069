package workloads

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/volumes"
	"colloid.net/internal/workload"
)

// networkName is a name that a workload has in one network.
type networkName struct{ network, name string }

// namesOf returns the names under which other workloads reach a workload.
func namesOf(key string, spec *workload.Spec) (names []networkName) {
	if spec.NetworkMode == workload.NetworkHost || spec.NetworkMode == workload.NetworkNone {
		return nil
	}

	for _, network := range spec.JoinedNetworks() {
		names = append(names, networkName{network, client.NameOf(key)})
		for _, alias := range spec.Aliases {
			if alias.Network == "" || alias.Network == network {
				names = append(names, networkName{network, alias.Name})
			}
		}
	}

	return names
}

// warnOfSharedNames warns if the steps give a project a name that another project has in the same network.
func warnOfSharedNames(s *client.Session, steps []Step) error {
	hasAliases := func(st Step) bool { return st.ApplyResult != Unchanged && len(st.Spec.Aliases) > 0 }
	if !slices.ContainsFunc(steps, hasAliases) {
		return nil
	}

	stored, err := StoredSpecs(s)
	if err != nil {
		return err
	}

	for _, warning := range sharedNames(stored, steps) {
		s.App.Talk("warning: %s", warning)
	}
	return nil
}

// sharedNames returns one message for each pair of projects and each network in which their names collide.
func sharedNames(stored map[string]*workload.Spec, steps []Step) (warnings []string) {
	owners := map[networkName][]string{}
	for key, spec := range stored {
		isReplaced := slices.ContainsFunc(steps, func(st Step) bool { return st.Key == key })
		if spec.Project == "" || isReplaced {
			continue
		}
		for _, name := range namesOf(key, spec) {
			owners[name] = append(owners[name], spec.Project)
		}
	}

	type collision struct{ project, other, network string }
	collisions := map[collision][]string{}
	for _, st := range steps {
		for _, name := range namesOf(st.Key, st.Spec) {
			for _, other := range owners[name] {
				c := collision{st.Spec.ProjectName(st.Key), other, name.network}
				if c.project != other && !slices.Contains(collisions[c], name.name) {
					collisions[c] = append(collisions[c], name.name)
				}
			}
		}
	}

	for c, names := range collisions {
		warnings = append(warnings, fmt.Sprintf("%s and %s both answer to %s on the network %s. Each project reaches its own "+
			"service, but other projects reach either one, and should use the full workload name",
			c.project, c.other, strings.Join(names, ", "), c.network))
	}

	slices.Sort(warnings)
	return warnings
}

// ConfirmSourceNetworks asks before a copy of a project joins a network of its source.
func (f ApplyFlags) ConfirmSourceNetworks(s *client.Session, steps []Step, source string) error {
	stored, err := StoredSpecs(s)
	if err != nil {
		return err
	}

	shared := networksSharedWith(source, stored, steps)
	if len(shared) == 0 {
		return nil
	}

	s.App.Talk("warning: the copy shares the network %s with %s, so it can reach that project's services and change their data",
		strings.Join(shared, ", "), source)
	s.App.Talk("To keep them apart, give the copy its own network. In a Compose file, remove the network's `name:`.")
	if f.Yes || f.DryRun || f.Seen != "" {
		return nil
	}
	return volumes.Confirm(s.App)
}

// networksSharedWith returns the networks that both a stored project and the steps join, sorted.
func networksSharedWith(project string, stored map[string]*workload.Spec, steps []Step) []string {
	joined := map[string]bool{}
	for key, spec := range stored {
		for _, name := range namesOf(key, spec) {
			if spec.ProjectName(key) == project {
				joined[name.network] = true
			}
		}
	}

	shared := map[string]bool{}
	for _, st := range steps {
		for _, name := range namesOf(st.Key, st.Spec) {
			// Only a container can choose its networks.
			if joined[name.network] && st.Spec.Runtime == workload.RuntimeOCI {
				shared[name.network] = true
			}
		}
	}

	return slices.Sorted(maps.Keys(shared))
}
