package blobs

import (
	"maps"
	"regexp"
	"slices"
	"strings"

	"colloid.net/internal/workload"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
)

// looksSecret matches a variable, as NAME=VALUE, whose name suggests a credential or whose value has one inside.
var looksSecret = regexp.MustCompile(`(?is)^[^=]*(pass|pwd|secret|token|key|credential|auth|salt|dsn|webhook)[^=]*=|:[^/@]+@|pass(word)?=`)

// Secrets describes the secrets, files and variables of all stored revisions, without their values.
func (s *Store) Secrets() (list []string) {
	for id := range s.missing {
		list = append(list, id.Workload+": secrets and files that have not reached this host")
	}

	for id := range s.entries {
		plain, _ := s.Open(id)
		if e, err := workload.DecodeEnvironment(plain); err == nil {
			for _, v := range e.Variables {
				list = append(list, id.Workload+": secret "+v.Name)
			}
			for _, f := range e.Files {
				if f.Type() == 0 {
					list = append(list, id.Workload+": file "+f.Path)
				}
			}
		}
	}

	for name, variables := range s.plainVariables() {
		var others []string
		for _, variable := range slices.Sorted(maps.Keys(variables)) {
			if variables[variable] {
				list = append(list, name+": env "+variable)
			} else {
				others = append(others, variable)
			}
		}
		if len(others) > 0 {
			list = append(list, name+": if they are secret, env "+strings.Join(others, ", "))
		}
	}

	slices.Sort(list)
	return slices.Compact(list)
}

// plainVariables returns, by workload and name, whether each variable of a stored revision looks like a secret. Most
// Compose files have their passwords there.
func (s *Store) plainVariables() map[string]map[string]bool {
	found := map[string]map[string]bool{}
	s.host.Store().Walk("", func(r crdt.Register) bool {
		family := schema.FamilyOf(r.Name()).ID
		if family != schema.FamilyWorkload && family != schema.FamilyRollout {
			return true
		}

		owner, _, _ := strings.Cut(schema.WorkloadName(string(r.Name())), ".")
		for _, value, rest, ok := wire.NextEntry(r.Entries()); ok; _, value, rest, ok = wire.NextEntry(rest) {
			for _, variable := range s.variablesOf(owner, value) {
				if found[owner] == nil {
					found[owner] = map[string]bool{}
				}
				name, _, _ := strings.Cut(variable, "=")
				found[owner][name] = found[owner][name] || looksSecret.MatchString(variable)
			}
		}
		return true
	})

	return found
}

// variablesOf returns the variables of an encoded spec. A large one has them in its body.
func (s *Store) variablesOf(name string, encoded []byte) []string {
	spec, err := workload.Decode(encoded)
	if err != nil {
		return nil
	}

	plain, _ := s.Open(ID{name, spec.EnvironmentDigest})
	if e, err := workload.DecodeEnvironment(plain); err == nil {
		if whole, err := workload.Join(spec, e.Launch); err == nil {
			return whole.Environment
		}
	}
	return spec.Environment
}
