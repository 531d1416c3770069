package plan

import "fmt"

// checkReturningRoutes keeps a rollback from opening a route. A file that lacks a guard shows the operator's intent, but an earlier
// release may only be older than the guard.
func checkReturningRoutes(j *judge, st *Step) (messages []string) {
	if st.Origin != FromCluster || j.goal.Resolves != "" {
		return nil
	}

	for _, c := range j.guardChanges(st) {
		if c.isRemoved {
			messages = append(messages, fmt.Sprintf("the earlier release would open %s, because it lacks the guard %s=\n"+
				"  To keep the guard, deploy a file that has that version of %s and that option.", c.route, c.rule, st.Name()))
		}
	}
	return messages
}
