package sim

import (
	"cmp"
	"net/http"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/workloads/runstate"
)

// checkPorts answers for the ports of a container, as runnerd does while that runs.
func (h *host) checkPorts(action runstate.Action) {
	i := h.instances[action.ID]
	if i == nil || !i.holds() {
		return
	}

	var answers []api.PortAnswer
	for _, port := range action.Ports {
		answers = append(answers, api.PortAnswer{Port: port, Status: cmp.Or(h.Statuses[i.key], http.StatusOK)})
	}

	n := h.node
	n.input(func(now clock.Instant) {
		n.cell.Do(now, func() { n.Orchestrator().HelperAnswered(action.ID, action.Serial, answers) })
	})
}
