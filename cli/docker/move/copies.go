package move

import (
	"context"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/edits"
	"colloid.net/cli/plan"
)

// AdmitCopies lets a service have copies of the absolute paths that the project's containers already mount.
func (m *Move) AdmitCopies(d *plan.Desired) {
	for i, c := range d.Copies {
		// Only root can have made the links on the way to such a source. No other account can redirect it, so comparing the paths
		// is enough.
		isSource := func(mount engine.Mount) bool { return m.survey.pathOf(mount) == c.Source }
		if slices.ContainsFunc(m.survey.mountsAt(*d, c.Target), isSource) {
			d.Copies[i].Consent = plan.ConsentGiven
		}
	}
}

// refreshCopies gives the steps the files that their copies have now, because the plan may be hours old. Docker must have stopped.
func refreshCopies(ctx context.Context, s *client.Session, steps []*plan.Step) error {
	var changed []*plan.Step
	for _, st := range steps {
		hasChanged, err := edits.Refresh(ctx, s.App, &st.Desired)
		if err != nil {
			return err
		}
		if !hasChanged {
			continue
		}

		if err := deploy.Reseal(s, st.Desired); err != nil {
			return err
		}
		changed = append(changed, st)
	}
	return edits.Record(ctx, s, changed, edits.Always)
}
