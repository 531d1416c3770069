package workloads

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// boundary decides which of the cluster's volumes and networks a Compose project gets. Other projects may be hostile, so only
// a name that the operator has chosen leads to their records. Any other match is refused.
type boundary struct {
	project     string
	own, others []record
	confined    []trust.Operator // the deploy keys
}

// record is one value of a workload.
type record struct {
	*workload.Spec
	project string
	group   string // "" if it has no volumes
}

func (r record) mounts(volume string) bool {
	return slices.ContainsFunc(r.Volumes, func(v workload.Volume) bool { return v.Name == volume })
}

func newBoundary(project string, registers *client.Registers) boundary {
	b := boundary{project: project}
	b.confined = slices.DeleteFunc(registers.Operators(), func(o trust.Operator) bool { return o.Role != trust.RoleDeploy })

	for _, stored := range registers.All() {
		for _, spec := range client.SpecsIn(stored) {
			r := record{Spec: spec, project: spec.ProjectName(stored.Key)}
			if len(spec.Volumes) > 0 {
				r.group = spec.GroupName(stored.Key)
			}

			switch {
			case spec.Project == project:
				b.own = append(b.own, r)
			case spec.Client == "" && !spec.IsRehearsal: // those only borrow the names of a service
				b.others = append(b.others, r)
			}
		}
	}
	return b
}

// mayHavePlanted returns the deploy keys that can write to a group, but have no right to a volume's name.
func (b boundary) mayHavePlanted(group, volume string) []trust.Operator {
	return slices.DeleteFunc(slices.Clone(b.confined), func(o trust.Operator) bool { return !o.Covers(group) || o.Covers(volume) })
}

// isForeignPlant is like mayHavePlanted, but asks only for the keys of other projects. Such a key must not even cause a refusal.
func (b boundary) isForeignPlant(group, volume string) bool {
	return slices.ContainsFunc(b.mayHavePlanted(group, volume), func(o trust.Operator) bool { return !o.Owns(b.project) })
}

// checkNetworks refuses the derived names with which the project would enter another's network.
func (b boundary) checkNetworks(networks []compose.Resource) (problems []string) {
	for _, network := range networks {
		joins := func(r record) bool { return slices.Contains(r.Networks, network.Name) }
		at := slices.IndexFunc(b.others, joins)
		if at >= 0 && !network.IsExplicit && !slices.ContainsFunc(b.own, joins) {
			problems = append(problems, nameTaken("network", network, b.others[at].project))
		}
	}
	return problems
}

func nameTaken(kind string, r compose.Resource, project string) string {
	problem := fmt.Sprintf("the %s %s belongs to project %s", kind, r.Name, project)
	if r.Key == "" {
		return problem + "\n  Rename the directory or the service that the name comes from, or mount a named volume there."
	}

	return problem + fmt.Sprintf("\n  For a separate %[1]s, write `%[1]ss: {%[2]s: {name: %[3]s-2}}`."+
		"\n  To share the %[1]s, write `%[1]ss: {%[2]s: {name: %[3]s}}`.", kind, r.Key, r.Name)
}

// projectVolumes says where the data of a project's volumes is.
type projectVolumes struct {
	groups   map[string]string // by the name of the volume; a new volume has none
	unread   []string          // see plan.Desired.UnreadGroups
	unused   []string          // the groups with the project's prefix that no workload uses
	warnings []string
	problems []string
}

// unreadFor returns the value of plan.Desired.UnreadGroups for a service.
func (v projectVolumes) unreadFor(spec *workload.Spec) []string {
	if len(spec.Volumes) == 0 || slices.Contains(slices.Collect(maps.Values(v.groups)), spec.Group) {
		return nil
	}
	return v.unread
}

// findVolumes returns the groups that have the data of some volumes. members lists the volumes in a group.
func (b boundary) findVolumes(all []compose.Resource, status *api.Status, members func(group string) ([]string, error)) projectVolumes {
	claims := map[string][]string{} // by volume
	for _, r := range b.own {
		for _, v := range r.Volumes {
			claims[v.Name] = append(claims[v.Name], r.group)
		}
	}

	// Nothing takes a volume from the group in which the project has mounted it.
	found := projectVolumes{groups: map[string]string{}}
	unmounted := slices.DeleteFunc(slices.Clone(all), func(v compose.Resource) bool { return claims[v.Name] != nil })
	for _, v := range unmounted {
		groups, problems := b.sharedGroups(v)
		claims[v.Name] = groups
		found.problems = slices.Concat(found.problems, problems, b.checkAliases(v))
	}

	for _, group := range b.availableGroups(status) {
		if !slices.ContainsFunc(b.own, func(r record) bool { return r.mounts(group) }) {
			claims[group] = append(claims[group], group) // a group is named after one of its volumes
		}

		if !b.uses(group) && strings.HasPrefix(group, b.project+"-") {
			found.unused = append(found.unused, group)
		}

		// Any deploy key may have written the other groups, also one that the roster no longer lists.
		kept, isDoubtful := b.search(group, unmounted, all, members)
		for _, name := range kept {
			if b.mayOwn(group, all) {
				claims[name] = append(claims[name], group)
			} else {
				found.warnings = append(found.warnings, fmt.Sprintf("warning: the volume %s does not get the files with that name in the "+
					"unused group %s, because nothing shows that the group belongs to %s", name, group, b.project))
			}
		}
		if isDoubtful {
			found.unread = append(found.unread, group)
		}
	}

	for _, name := range slices.Sorted(maps.Keys(claims)) {
		groups := slices.Compact(slices.Sorted(slices.Values(claims[name])))
		if len(groups) == 1 {
			found.groups[name] = groups[0]
		} else if len(groups) > 1 && hasName(all, name) {
			found.problems = append(found.problems, fmt.Sprintf("the groups %s each have a volume %s\n  To choose one, %s.",
				strings.Join(groups, " and "), name, groupAdvice("GROUP")))
		}
	}
	return found
}

// lacksGroup reports whether one of some volumes is not mounted, and has no group with its name either.
func (b boundary) lacksGroup(all []compose.Resource, status *api.Status) bool {
	groups := b.availableGroups(status)
	return slices.ContainsFunc(all, func(v compose.Resource) bool {
		return !slices.Contains(groups, v.Name) && !slices.ContainsFunc(b.own, func(r record) bool { return r.mounts(v.Name) })
	})
}

func hasName(all []compose.Resource, name string) bool {
	return slices.ContainsFunc(all, func(r compose.Resource) bool { return r.Name == name })
}

func groupAdvice(group string) string {
	return "add `x-colloid: {group: " + group + "}` to each service that mounts the volume"
}

// sharedGroups returns the groups in which other projects have a volume.
func (b boundary) sharedGroups(v compose.Resource) (groups, problems []string) {
	for _, r := range b.others {
		// Without a project, the name of a volume counts only within its group.
		hasVolume := r.group == v.Name || (r.Project != "" && r.mounts(v.Name))

		switch {
		case !hasVolume:
		case !v.IsExplicit && b.isForeignPlant(r.group, v.Name):
		case !v.IsExplicit:
			problems = append(problems, nameTaken("volume", v, r.project))
		case len(b.mayHavePlanted(r.group, v.Name)) > 0:
			// The hosts accept that record only from an admin, so the data is probably real.
			problems = append(problems, fmt.Sprintf("the volume %s is in the group %s, which a deploy key can read and change\n"+
				"  To use that data, %s.", v.Name, r.group, groupAdvice(r.group)))
		default:
			groups = append(groups, r.group)
		}
	}
	return groups, problems
}

// checkAliases refuses the name under which another project mounts the volume of an image's VOLUME. That volume is stored under its
// first name, so the project would get a new and empty one.
func (b boundary) checkAliases(v compose.Resource) []string {
	for _, r := range b.others {
		at := slices.IndexFunc(r.Volumes, func(other workload.Volume) bool { return other.Alias == v.Name })
		if at < 0 || !v.IsExplicit || b.isForeignPlant(r.group, v.Name) {
			continue
		}

		return []string{fmt.Sprintf("project %s keeps the volume %s under the name %s\n"+
			"  To share the volume, write `volumes: {%s: {name: %[3]s}}`.", r.project, v.Name, r.Volumes[at].Name, v.Key)}
	}
	return nil
}

// availableGroups returns the groups that the project uses, and those that no project uses, as after `colloid delete`.
func (b boundary) availableGroups(status *api.Status) (groups []string) {
	for _, v := range status.Volumes {
		group, slot := workload.SplitVolumeGroup(v.Name)
		uses := func(r record) bool { return r.group == group }
		if slot == 0 && (slices.ContainsFunc(b.own, uses) || !slices.ContainsFunc(b.others, uses)) {
			groups = append(groups, group)
		}
	}

	slices.Sort(groups)
	return slices.Compact(groups)
}

func (b boundary) uses(group string) bool {
	return slices.ContainsFunc(b.own, func(r record) bool { return r.group == group })
}

// mayOwn reports whether the project uses a group, or could have given the group its name.
func (b boundary) mayOwn(group string, all []compose.Resource) bool {
	return b.uses(group) || hasName(all, group) || strings.HasPrefix(group, b.project+"-")
}

// search returns the unmounted volumes that an available group has kept. isDoubtful reports whether the group
// may have further ones, about which the operator has to decide.
func (b boundary) search(group string, unmounted, all []compose.Resource, members func(string) ([]string, error)) (kept []string, isDoubtful bool) {
	isUsed, isOwn := b.uses(group), b.mayOwn(group, all)

	// A volume with `name:` can have given the project's group any name.
	wanted := slices.DeleteFunc(slices.Clone(unmounted), func(v compose.Resource) bool {
		mayBeForeign := v.IsExplicit && !isOwn
		return v.Name == group || mayBeForeign || b.isForeignPlant(group, v.Name)
	})
	if len(wanted) == 0 {
		return nil, false
	}

	names, err := members(group)
	isDoubtful = err != nil && isOwn

	for _, name := range names {
		switch {
		case !hasName(wanted, name):
		case isUsed, !isOwn, len(b.mayHavePlanted(group, name)) == 0:
			kept = append(kept, name)
		default:
			isDoubtful = true
		}
	}
	return kept, isDoubtful
}
