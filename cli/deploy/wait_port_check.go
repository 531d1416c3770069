package deploy

import (
	"context"
	"fmt"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
)

// checkPorts returns the port checks that the release still waits for. Those of its project's other services count too.
func (w *waiter) checkPorts(ctx context.Context, status *api.Status) (pending []string, err error) {
	for _, now := range status.Workloads {
		name, project := client.NameOf(now.Key), ProjectOf(now.Key, now.Project)
		deadline, isConcerned := w.deadlineOf(project)
		if !isConcerned || now.PortCheck == nil || now.Stopped {
			continue
		}

		switch check := now.PortCheck; check.State {
		case api.PortsFailed:
			w.showLog(ctx, &now)
			return nil, &exit.Error{Code: exit.NeedsOperator, Lines: []string{
				name + " is ready, but its " + check.Failure,
				"  For details, see `" + cmdline.Format("colloid logs %s", project) + "`.",
				"  If the new answer is right, add `x-colloid: {update: check_ports=false}` to the service.",
			}}
		case api.PortsPending:
			if check.Failure != "" && len(pending) == 0 {
				w.tell(fmt.Sprintf("%s does not work yet: %s; trying for up to %v", name, check.Failure, deadline))
			}
			pending = append(pending, "the ports of "+name+" to answer")
		}
	}
	return pending, nil
}
