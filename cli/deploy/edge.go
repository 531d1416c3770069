package deploy

import (
	"context"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/internal/workload"
)

// edgeTimeout is how long an edge may take to appear in the status after host policy has turned it on.
const edgeTimeout = 10 * time.Second

const edgeRemedy = "  To serve routes, stop any server outside Colloid that has port 80 or 443, and run:\n  " + plan.EdgeCommand

// checkEdge reports the routes that nothing would serve, because no host is an edge. With mustServe, a new route is an error. An
// old one only gets a warning, so that its service can still be updated.
func (c *Change) checkEdge(ctx context.Context, mustServe bool) (warnings []string, err error) {
	var routed []string
	var hasNewRoute bool
	for _, st := range c.Steps {
		if len(st.Spec.Ingress) == 0 || st.Spec.Replicas == 0 {
			continue
		}

		routed = append(routed, st.Name())
		hasNewRoute = hasNewRoute || c.gainsFirstRoute(st)
	}

	isRefused := mustServe && hasNewRoute
	if len(routed) == 0 || c.hasEdge(ctx, isRefused) {
		return nil, nil
	}

	problem := "no host is an edge, so nothing serves the routes of " + strings.Join(routed, ", ") + "\n" + edgeRemedy
	if isRefused {
		return nil, exit.Errorf(exit.Failed, "nothing was written, because %s", problem)
	}
	return []string{"warning: " + problem}, nil
}

func (c *Change) gainsFirstRoute(st *plan.Step) bool {
	if st.Origin != plan.FromCompose && st.Origin != plan.FromFile { // a rollback must always work
		return false
	}

	hasRoute := func(spec *workload.Spec) bool { return len(spec.Ingress) > 0 }
	return !slices.ContainsFunc(client.SpecsIn(c.registers.Get(st.Key)), hasRoute)
}

// hasEdge reports whether any host is an edge, even one that is down. It also reports true if it cannot tell.
func (c *Change) hasEdge(ctx context.Context, waits bool) bool {
	ctx, cancel := context.WithTimeout(ctx, edgeTimeout)
	defer cancel()

	defer c.session.App.NoteIfSlow("an edge to start")()

	var found bool
	_ = c.session.Await(ctx, func() (bool, error) { // found has the result
		status, err := c.session.Status()
		found = err != nil || plan.HasEdge(status)
		return found || !waits, nil
	})
	return found
}
