package sim

import (
	"encoding/json"
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/workloads"
)

// attach gives the machine live directories of some volume groups.
func (n *Node) attach(groups ...string) {
	n.directories = map[string]string{}
	for _, group := range groups {
		n.directories[group] = ""
	}
	n.blockd.announce()
}

// checkReturn verifies REBALANCE for a project that is away from its live directories: the moves that `cells reboot` would
// request happen without an operator.
func (w *World) checkReturn(p wholeProject) {
	var groups []string
	for _, one := range p.services {
		if len(one.spec.Volumes) > 0 {
			groups = append(groups, one.spec.VolumeGroup(one.key, 0))
		}
	}

	// A job or an unfinished release holds the return up.
	mayBeBusy := func(one wanted) bool {
		return one.frozen || (one.spec.Project == p.services[0].spec.Project && !w.rests(&one))
	}
	home := w.nodes[w.random.IntN(len(w.nodes))]
	canAttach := len(groups) > 0 && home.Up() && len(home.directories) == 0
	if !canAttach || w.Failure != nil || slices.ContainsFunc(w.nodes[0].wanted(), mayBeBusy) {
		return
	}

	const margin = 30 * time.Second
	began := w.now
	home.attach(groups...)
	if w.Run(workloads.ReturnAfter-margin) != nil {
		return
	}

	moves := home.plannedReturns()
	if len(moves) == 0 || slices.ContainsFunc(moves, w.mayRefuse) {
		return
	}

	isUntried := func(move api.Move) bool {
		return !slices.ContainsFunc(w.started[move.Key], func(i *instance) bool { return i.started >= began && i.fulfils(move) })
	}
	w.wait(2*time.Minute+workloadsWithin, "REBALANCE", func() bool { return !slices.ContainsFunc(moves, isUntried) })
}

// plannedReturns lists the moves that would bring projects to their live directories.
func (n *Node) plannedReturns() []api.Move {
	var result api.Rebalance
	n.Command(cell.Request{Code: api.CodeRebalance, Payload: []byte{api.RebalanceDryRun | api.RebalanceOnlyReturns}}, func(r cell.Response) {
		_ = json.Unmarshal(r.Payload, &result) // a refusal has no moves
	})
	_ = n.world.Run(time.Second) // a failure stays recorded
	return result.Moves
}
