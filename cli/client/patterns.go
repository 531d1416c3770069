package client

import (
	"path"
	"slices"
	"strings"

	"colloid.net/ipc/api"
)

// WarnOfWidePatterns explains the patterns of workloads that look like one project, such as shop-*, and names the other projects that
// they cover. A workload is named PROJECT-SERVICE, and both parts may contain hyphens.
func (a *App) WarnOfWidePatterns(patterns []string) {
	isWide := func(pattern string) bool { return strings.HasSuffix(pattern, "-*") }
	if !slices.ContainsFunc(patterns, isWide) {
		return
	}

	// Host policy can be changed while no host answers.
	status := new(api.Status)
	_ = a.With(func(s *Session) error {
		current, err := s.Status()
		if err == nil {
			status = current
		}
		return err
	})

	for _, pattern := range patterns {
		if !isWide(pattern) {
			continue
		}

		project := strings.TrimSuffix(pattern, "-*")
		if others := otherProjects(status, pattern, project); len(others) > 0 {
			a.TalkOnce("warning: %s covers every name that begins with %s-, and so also workloads of %s", pattern, project, strings.Join(others, ", "))
		} else {
			a.TalkOnce("note: %s covers every name that begins with %s-, and so would also cover a project %[2]s-billing", pattern, project)
		}
	}
}

// otherProjects returns the projects apart from one that have a workload which a pattern matches, in order.
func otherProjects(status *api.Status, pattern, project string) (others []string) {
	for _, w := range status.Workloads {
		name := NameOf(w.Key)
		if matches, _ := path.Match(pattern, name); matches && w.Project != project && w.Project != "" {
			others = append(others, w.Project)
		}
	}

	slices.Sort(others)
	return slices.Compact(others)
}
