package move

import (
	"context"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/live"
	"colloid.net/cli/plan"
	"colloid.net/internal/workload"
)

// liveDirectories returns the paths that the move attaches at its end, provided that docker is linked to Colloid by then.
func (m *Move) liveDirectories(steps []*plan.Step) (paths []string) {
	specs := map[string]*workload.Spec{}
	for _, st := range steps {
		specs[st.Key] = st.Spec
	}

	for _, c := range live.Candidates(m.Project, specs) {
		if c.IsPossible() {
			paths = append(paths, c.Path)
		}
	}
	return paths
}

// describeSharing returns the line of the plan for a directory that the services have shared with the host so far, or "".
func (m *Move) describeSharing(p proposal, path string) string {
	loss := "the services no longer share " + path + " with this host, so a backup of that path gets no new data"
	switch {
	case !slices.Contains(m.liveDirectories(p.change.Steps), path):
		return loss
	case movedlist.PlanLinks(m.app.Variable).AreInstalled() || m.LinkDocker:
		return ""
	}
	return "unless docker is linked to Colloid, " + loss
}

// attachDirectories is the last step of a move. The project runs in any case, so a failure becomes a remark.
func (m *Move) attachDirectories(ctx context.Context) {
	isLinked := movedlist.PlanLinks(m.app.Variable).AreInstalled()
	err := m.app.With(func(s *client.Session) error {
		for _, c := range live.Attachable(s, m.Project) {
			if !isLinked {
				m.remark("warning: %s is stale from now on, and a backup of that path gets no new data\n"+
					"  To share it with the services again, run `colloid moved link` and `colloid volumes attach`.", c.Name)
			} else if err := live.Attach(ctx, s, m.Project, c, live.AttachOptions{}); err != nil {
				m.remark("warning: %s is stale, and a backup of that path gets no new data: %v\n  Then run `colloid volumes attach`.", c.Name, err)
			}
		}
		return nil
	})
	if err != nil {
		m.remark("warning: no directory is attached: %v\n  %s", err, live.Advice)
	}
}
