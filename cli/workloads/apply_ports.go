package workloads

import (
	"strings"

	"colloid.net/cli/client"
	"colloid.net/internal/workload"
	"colloid.net/ipc/clusternet"
)

// AnnouncePorts names the ports that new and changed workloads open to everyone who can reach the hosts.
func AnnouncePorts(a *client.App, steps []Step) {
	for _, st := range steps {
		if st.ApplyResult == Unchanged {
			continue
		}

		var open []string
		for _, port := range st.Spec.Ports {
			isPublic := port.Host != 0 && (!port.Address.IsValid() || clusternet.IsPublic(port.Address))
			if database := st.Spec.ExposedDatabase(port); database != "" {
				a.Talk("warning: %s opens the port of %s on public addresses\n"+
					"  Remove the port, or write 127.0.0.1:%s. If you want it to be public, write 0.0.0.0:%[3]s.",
					client.NameOf(st.Key), database, port)
			} else if isPublic && st.Spec.Runtime != workload.RuntimeProcess {
				open = append(open, port.String())
			}
		}

		if len(open) > 0 && len(st.Spec.AuthServices()) > 0 {
			a.Talk("warning: forward_auth does not guard the published ports of %s, where clients can forge the user's name\n"+
				"  Remove %s from its ports.",
				client.NameOf(st.Key), strings.Join(open, ", "))
		}
		if len(open) > 0 {
			a.Talk("%s opens %s on public addresses", client.NameOf(st.Key), strings.Join(open, ", "))
		}
	}
}
