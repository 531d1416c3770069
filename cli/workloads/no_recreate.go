package workloads

import (
	"cmp"
	"context"
	"slices"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/deploy"
	"colloid.net/cli/plan"
	"colloid.net/internal/workload"
)

// runWithoutRecreating implements `up --no-recreate`. It starts the services that have containers as they are stored, and deploys
// only the others from the file.
func (f *upFlags) runWithoutRecreating(ctx context.Context, a *client.App) error {
	f.Wait.Timeout = cmp.Or(time.Duration(f.waitSeconds)*time.Second, f.Wait.Timeout)
	if !a.AutomaticUntil.IsZero() {
		f.Wait.Timeout = time.Until(a.AutomaticUntil) // a boot waits for this call
	}

	files := f.files // loading changes it, and a deploy loads the project again
	project, err := files.needProject(a)
	if err != nil {
		return err
	}

	var kept []string    // keys
	var missing []string // services
	var edits []plan.Edit
	err = a.With(func(s *client.Session) error {
		registers, err := s.ReadAll()
		if err != nil {
			return err
		}

		specs := registers.Specs()
		for _, service := range f.selectedServices(project) {
			key := deploy.KeyOf(specs, workloadOf(project, service))
			spec := specs[key]
			isDeployed := spec != nil && spec.Project == project.Name
			if !isDeployed || spec.Down || spec.IsBeingRestored() {
				missing = append(missing, service)
			} else {
				kept, edits = append(kept, key), append(edits, startAsStored(key, spec)...)
			}
		}

		if len(edits) > 0 && !f.DryRun && !f.noStart {
			_, err = deploy.Commit(ctx, s, plan.Goal{Edits: edits, MayWait: kept}, deploy.Flags{})
		}
		return err
	})
	if err != nil {
		return err
	}
	if len(kept) == 0 {
		return f.run(ctx, a)
	}

	began := time.Now()
	if len(missing) > 0 {
		rest := *f
		rest.detach, rest.files.compose.Services, rest.files.noDependencies = true, missing, true
		if err := rest.run(ctx, a); err != nil {
			return err
		}
	}
	if f.DryRun || f.noStart {
		return nil
	}

	err = a.With(func(s *client.Session) error { return f.Wait.For(ctx, s, kept) })
	if err != nil || f.detach || !f.Wait.LikeCompose {
		return err
	}

	f.logs.Names = kept
	for _, service := range missing {
		f.logs.Names = append(f.logs.Names, workloadOf(project, service))
	}
	return f.logs.Attach(ctx, a, began)
}

// selectedServices returns the enabled services that the command names, with their dependencies unless it has --no-deps.
func (f *upFlags) selectedServices(project *compose.Project) []string {
	selected := slices.Clone(f.files.compose.Services)
	if len(selected) == 0 {
		return project.Services()
	}

	for i := 0; i < len(selected) && !f.files.noDependencies; i++ {
		for dependency := range project.Model().Services[selected[i]].DependsOn {
			if _, isEnabled := project.Model().Services[dependency]; isEnabled && !slices.Contains(selected, dependency) {
				selected = append(selected, dependency)
			}
		}
	}
	return selected
}

// startAsStored returns the edit, if any, with which an `up` starts a service without deploying it.
func startAsStored(key string, spec *workload.Spec) []plan.Edit {
	switch {
	case !spec.Job && (spec.Replicas > 0 || spec.StoppedReplicas > 0):
		return []plan.Edit{{Key: key, Action: plan.Start}}
	case spec.StoppedReplicas > 0: // a job that has completed does not run again
		return []plan.Edit{{Key: key, Action: plan.Resume}}
	}
	return nil
}
