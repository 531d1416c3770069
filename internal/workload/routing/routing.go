// Package routing compares the ingress lines of a workload's revisions, so that no change of revision drops a guard.
package routing

import (
	"slices"
	"strings"

	"colloid.net/internal/workload"
)

// KeptRules are the rules that an older instance keeps. It also needs to be told who has signed in.
var KeptRules = slices.Concat(workload.GuardRules, []string{workload.RuleAuthHeaders})

// covers reports whether a route matches all requests of another.
func covers(outer, inner workload.Ingress) bool {
	_, parent, _ := strings.Cut(inner.Host, ".")
	hasHost := outer.Host == inner.Host || outer.Host == "*."+parent
	return hasHost && strings.HasPrefix(inner.Path+"/", outer.Path+"/")
}

// YieldsTo reports whether an edge prefers b to a, or they have the same name. Both match some request.
func YieldsTo(a, b workload.Ingress) bool {
	if a.Host != b.Host {
		return strings.HasPrefix(a.Host, "*.")
	}
	return len(a.Path) <= len(b.Path)
}

// Match returns the index of the line that an edge would select for the requests of a route, or -1.
func Match(lines []workload.Ingress, route workload.Ingress) int {
	best := -1
	for i, line := range lines {
		if covers(line, route) && (best < 0 || YieldsTo(lines[best], line)) {
			best = i
		}
	}
	return best
}

// WithGuardsOf returns an earlier revision with the guards that the applied one has added or changed. The edges enforce those
// only while the applied spec is stored, so whoever writes the earlier revision in its place must carry them over.
//
// If the guards do not fit into the earlier revision, the result is a copy of the applied one.
func WithGuardsOf(earlier, applied *workload.Spec) *workload.Spec {
	spec := withGuards(earlier, applied.Ingress)
	if spec.Validate() != nil && earlier.Validate() == nil {
		return new(*applied)
	}
	return spec
}

// WithPasswordsOf returns an earlier revision with the values of auth= that some current lines have. The result may be invalid.
func WithPasswordsOf(earlier *workload.Spec, current []workload.Ingress) *workload.Spec {
	isOtherGuard := func(rule workload.RouteRule) bool {
		return rule.Name != workload.RuleAuth && slices.Contains(KeptRules, rule.Name)
	}

	lines := slices.Clone(current)
	for i, line := range lines {
		lines[i].Rules = slices.DeleteFunc(slices.Clone(line.Rules), isOtherGuard)
	}

	// Unlike an allow list, the password of a whole site replaces that of its /admin, which may have leaked.
	spec := withGuards(earlier, lines)
	for i, line := range spec.Ingress {
		if at := Match(lines, line); at >= 0 && lines[at].IsGuarded() {
			source := lines[at]
			source.Host, source.Path = line.Host, line.Path
			spec.Ingress[i] = guardLike(line, source)
		}
	}
	return spec
}

func withGuards(earlier *workload.Spec, applied []workload.Ingress) *workload.Spec {
	spec := new(*earlier)
	if !slices.ContainsFunc(applied, workload.Ingress.IsGuarded) {
		return spec
	}

	// A new line may guard a part of an earlier route. Any other new line would expose more of the earlier revision.
	spec.Ingress = slices.Clone(earlier.Ingress)
	for _, line := range applied {
		at := Match(earlier.Ingress, line)
		if line.IsGuarded() && at >= 0 && earlier.Ingress[at].Name() != line.Name() {
			outer := earlier.Ingress[at]
			line.Port = outer.Port
			spec.Ingress = append(spec.Ingress, guardLike(line, outer))
		}
	}

	for i, line := range spec.Ingress {
		if at := Match(applied, line); at >= 0 {
			spec.Ingress[i] = guardLike(line, applied[at])
		}
	}
	return spec
}

// guardLike gives a line the guards of one that covers it. The allow list of a whole site does not replace that of its /admin.
func guardLike(line, source workload.Ingress) workload.Ingress {
	line.Rules = slices.Clone(line.Rules)
	for _, rule := range source.Rules {
		if !slices.Contains(KeptRules, rule.Name) {
			continue
		}

		at := slices.IndexFunc(line.Rules, func(own workload.RouteRule) bool { return own.Name == rule.Name })
		if at < 0 {
			line.Rules = append(line.Rules, rule)
		} else if YieldsTo(line, source) {
			line.Rules[at] = rule
		}
	}
	return line
}
