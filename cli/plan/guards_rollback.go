package plan

import (
	"fmt"

	"colloid.net/cli/accept"
)

// checkReturningRoutes keeps a rollback from opening a route. A file that lacks a guard shows the operator's intent, but an earlier
// release may only be older than the guard.
func checkReturningRoutes(j *judge, st *Step) (refusals []accept.Refusal) {
	if st.Origin != FromCluster || j.goal.Resolves != "" {
		return nil
	}

	for _, c := range j.guardChanges(st) {
		if c.isRemoved {
			refusals = append(refusals, accept.Refusal{
				Kind: accept.OpenPorts, Object: c.route,
				Cause:  fmt.Sprintf("the earlier release would open %s, because it lacks the access rule %s=", c.route, c.rule),
				Remedy: fmt.Sprintf("To keep that rule, deploy a file that has that version of %s and that option.", st.Name()),
			})
		}
	}
	return refusals
}
