package workloads

import (
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// checkScalars refuses the values that YAML alters, except those that a service already has, among stored or under Docker.
// docker may be nil.
func checkScalars(a *client.App, project *compose.Project, stored map[string]*workload.Spec, docker *localDocker) error {
	var problems []string
	for _, scalar := range project.AlteredScalars() {
		key := deploy.KeyOf(stored, scalar.Workload)
		isDeployed := key != ""
		if isDeployed && scalar.Variable != "" {
			var err error
			isDeployed, err = hasVariable(a, key, scalar.Variable)
			if err != nil {
				return err
			}
		}

		isDeployed = isDeployed || (key == "" && docker.hasScalar(project, scalar))
		if !isDeployed && !slices.Contains(problems, scalar.Problem) {
			problems = append(problems, scalar.Problem)
		}
	}

	if len(problems) > 0 {
		a.NoteRefusal("unquoted-value")
		return exit.Rejected(problems...)
	}
	return nil
}

// hasVariable reports whether a stored workload has a variable, which has the form NAME=value.
func hasVariable(a *client.App, key, variable string) (has bool, err error) {
	err = a.With(func(s *client.Session) error {
		stored, err := s.Get(key)
		if err != nil {
			return err
		}
		if err := s.Reveal(stored); err != nil {
			return err
		}

		has = slices.ContainsFunc(client.LiveValues(stored), func(v api.EntryValue) bool {
			spec, err := client.FullSpec(v)
			return err == nil && slices.Contains(spec.Environment, variable)
		})
		return nil
	})
	return has, err
}
