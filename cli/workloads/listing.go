package workloads

import (
	"context"
	"errors"
	"maps"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/docker/hostsetup"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
	"colloid.net/internal/workload"
)

// firstListing makes docker answer for a project that root deploys for the first time, on a host whose docker is linked. Otherwise
// `docker compose up`, typed from habit, would start the project a second time.
type firstListing struct {
	app     *client.App
	project *placedProject

	isTried bool
	failure error
}

// after returns a [deploy.Deployment.AfterRelease] that runs another, and then lists the project. The operator may interrupt the
// deployment's later steps, and the next deploy is no longer the first. l may be nil.
func (l *firstListing) after(ctx context.Context, other func(*deploy.Change) error) func(*deploy.Change) error {
	if l == nil {
		return other
	}

	return func(c *deploy.Change) error {
		defer l.try(ctx)
		return other(c)
	}
}

func (l *firstListing) try(ctx context.Context) {
	a := l.app
	if l.isTried || ctx.Err() != nil {
		return
	}

	// A restored project has had an entry on the lost host, whichever account has moved it there.
	mayList := a.Root || l.project.isRestored()
	needsListing := mayList && l.project.isNewToHost(a) && hostsetup.IsLinked(a)
	if !needsListing {
		return
	}

	l.isTried = true
	l.failure = a.With(func(s *client.Session) error {
		host, _, err := s.LocalCell()
		if err != nil || host == "" {
			return err
		}

		// A deploy that has failed may or may not have written the workloads.
		registers, err := s.ReadAll()
		if err != nil || len(keysOfProject(registers.Specs(), l.project.Name)) == 0 {
			return err
		}
		return hostsetup.EnsureListed(ctx, s, l.project.Project)
	})
}

// finish lists the project if the deploy has ended before it could, and adds a failure to the outcome of the deploy.
func (l *firstListing) finish(ctx context.Context, outcome error) error {
	l.try(ctx)

	switch err := l.failure; {
	case err == nil:
	case !errors.Is(err, hostsetup.ErrKeyless):
		l.app.Talk("note: docker commands for %s still go to Docker: %v", l.project.Spelling, err)
	case outcome == nil:
		return exit.WithLine(err, l.project.Spelling+" is deployed")
	default:
		return exit.WithLine(outcome, err.Error())
	}
	return outcome
}

// isNewToHost reports whether a project is not deployed yet, or has been restored without its entry on the host's list.
func (p *placedProject) isNewToHost(a *client.App) bool {
	if !p.isRestored() {
		return len(p.stored) == 0
	}

	list, err := movedlist.Read(a.Variable)
	return err != nil || list.Project(p.Spelling) == nil // the attempt to list it reports the error
}

func (p *placedProject) isRestored() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(p.stored)), func(spec *workload.Spec) bool { return spec.RestoreID != 0 })
}
