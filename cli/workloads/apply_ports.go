package workloads

import (
	"strings"

	"colloid.net/cli/client"
	"colloid.net/internal/workload"
	"colloid.net/ipc/clusternet"
)

// announcePorts names the ports that new and changed workloads open to everyone who can reach the hosts.
func announcePorts(a *client.App, steps []step) {
	for _, st := range steps {
		if st.applyResult == unchanged {
			continue
		}

		var open []string
		for _, port := range st.spec.Ports {
			isPublic := port.Host != 0 && (!port.Address.IsValid() || clusternet.IsPublic(port.Address))
			if database := st.spec.ExposedDatabase(port); database != "" {
				a.Talk("warning: %s opens the port of %s on public addresses; remove it or write 127.0.0.1:%s, or 0.0.0.0:%[3]s to keep it open",
					client.NameOf(st.key), database, port)
			} else if isPublic && st.spec.Runtime != workload.RuntimeProcess {
				open = append(open, port.String())
			}
		}

		if len(open) > 0 {
			a.Talk("%s opens %s on public addresses", client.NameOf(st.key), strings.Join(open, ", "))
		}
	}
}
