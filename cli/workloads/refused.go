package workloads

import (
	"context"
	"errors"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/internal/workload"
)

// startStored follows an `up` that has failed. If a refusal that earlier versions lack was among the causes, it starts the deployed version
// of the services that are down. A script that runs `down && pull && up` may be older than that refusal, and must not leave the
// site down.
func (f *upFlags) startStored(ctx context.Context, a *client.App, project *compose.Project, failure error) error {
	refused := a.Refused()
	isRefused := failure != nil && len(refused) > 0
	wouldStart := !f.DryRun && !f.noStart
	if !isRefused || !wouldStart || ctx.Err() != nil {
		return failure
	}

	var keys []string
	err := a.With(func(s *client.Session) (err error) {
		keys, err = f.stoppedServices(s, project)
		if err != nil || len(keys) == 0 {
			return err
		}

		// The alarm comes first, because the start can take long.
		alarmErr := deploy.RecordRefusal(s, project.Name, refused)
		_, err = deploy.Commit(ctx, s, plan.Goal{Edits: plan.Edits(plan.Resume, keys)}, deploy.Flags{Wait: f.Wait})
		return errors.Join(err, alarmErr)
	})
	if err == nil && len(keys) == 0 {
		return failure
	}

	outcome := project.Name + " was down, so its previous release has been started instead"
	if err != nil {
		outcome = "cannot start the previous release of " + project.Name + " instead: " + err.Error()
	}
	return &exit.Error{Code: exit.Failed, Lines: []string{failure.Error(), outcome}, Cause: failure}
}

// stoppedServices returns the keys of the deployed services that the command should have started.
func (f *upFlags) stoppedServices(s *client.Session, project *compose.Project) ([]string, error) {
	registers, err := s.ReadAll()
	if err != nil {
		return nil, err
	}

	specs := registers.Specs()
	keys := f.namedKeys(specs, project)
	if !f.files.noDependencies {
		keys = withStoppedDependencies(s.App, specs, keys, nil)
	}
	return slices.DeleteFunc(keys, func(key string) bool { return specs[key].StoppedReplicas == 0 || specs[key].IsBeingRestored() }), nil
}

// namedKeys returns the keys of those of a project's deployed services that the command names.
func (f *upFlags) namedKeys(deployed map[string]*workload.Spec, project *compose.Project) []string {
	return slices.DeleteFunc(keysOfProject(deployed, project.Name), func(key string) bool {
		name := client.NameOf(key)
		return project.ServiceOf(name) == "" || !isNamed(project, name, f.files.compose.Services)
	})
}
