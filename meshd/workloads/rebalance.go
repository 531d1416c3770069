package workloads

import (
	"cmp"
	"slices"

	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
	"colloid.net/workload"
)

// requestedMove returns the cell to which "colloid rebalance" sent an occupant, or 0.
func (s *scheduler) requestedMove(view *workloadView, c *occupant) wire.CellID {
	for _, move := range s.o.views.rollout(view).moves {
		if move.From == c.cell && move.Slot == c.Slot && move.Since == c.since && s.o.member(move.To).InService {
			return move.To
		}
	}
	return 0
}

// isMoving reports whether a requested move of an occupant is still in progress.
func (s *scheduler) isMoving(view *workloadView, c *occupant) bool {
	if !c.live || s.requestedMove(view, c) == 0 {
		return false
	}
	return !s.o.plan.Runs(view.hash, c.cell, c.Slot) || view.hasVolumes() && s.o.Target(view.key, c.Slot) != c.cell
}

// rebalanceCommand moves replicas to the cells that would get them if they were started now.
func (s *scheduler) rebalanceCommand(payload []byte, reply func(controller.Response)) {
	o := s.o
	if len(payload) != 1 || payload[0] > 1 {
		reply(controller.Failure(api.ErrorInvalid, "rebalance: malformed request"))
		return
	}
	if self := o.host.Self(); self.Booting || self.Isolated {
		reply(controller.Failure(api.ErrorBusy, "rebalance: this cell is not in sync with the cluster; try again later"))
		return
	}
	o.freshPlan()
	result := api.Rebalance{Moves: []api.Move{}}
	planner, inputs := placement.NewPlanner(o.host.HashKey()), slices.Clone(s.workloads)
	for i := range inputs {
		view := o.views.byHash[inputs[i].KeyHash]
		moves := s.movesFor(view, planner, inputs, &inputs[i])
		for _, m := range moves {
			result.Moves = append(result.Moves, api.Move{Key: view.key, Slot: int(m.Slot), From: m.From.String(), To: m.To.String()})
		}
		if len(moves) > 0 && payload[0] == 0 {
			o.host.Publish(schema.RolloutKey(schema.WorkloadName(view.key), schema.RolloutMoves), schema.AppendAssignments(nil, moves))
		}
	}
	slices.SortStableFunc(result.Moves, func(a, b api.Move) int { return cmp.Compare(a.Key, b.Key) })
	reply(controller.JSON(result))
}

// movesFor recomputes the placement of one healthy workload with all other instances fixed, so that each destination
// has capacity before the source stops. It adds the destinations to w, an element of inputs.
func (s *scheduler) movesFor(view *workloadView, planner *placement.Planner, inputs []placement.Workload,
	w *placement.Workload) (moves []schema.Assignment) {
	_, replicated := s.o.ownership.managed(view, 0)
	if view.frozen || view.rolloutFailure != nil || view.outage.healthy == 0 || w.Group != "" || w.Spec.NoFailover ||
		w.Spec.Restart != workload.RestartAlways || view.hasVolumes() && !replicated {
		return nil
	}
	w.Instances, w.Anchors = nil, nil
	ideal := planner.Compute(s.cells, inputs)
	w.Instances, w.Anchors = slices.Clone(view.input.Instances), view.input.Anchors
	targets := slices.DeleteFunc(slices.Clone(ideal.Of(w.KeyHash)), func(r placement.Replica) bool {
		return slices.ContainsFunc(w.Instances, func(i placement.Instance) bool {
			return i.Cell == r.Cell && (i.Slot == r.Slot || !w.Spec.Oversubscribe)
		})
	})
	for _, c := range view.occupants {
		i := slices.IndexFunc(targets, func(r placement.Replica) bool { return r.Slot == c.Slot || !w.Spec.Stateful })
		if i < 0 || !c.live || ideal.Runs(w.KeyHash, c.cell, c.Slot) || len(moves) == schema.AssignmentsMax {
			continue
		}
		to := targets[i]
		targets = slices.Delete(targets, i, i+1)
		moves = append(moves, schema.Assignment{Slot: c.Slot, From: c.cell, To: to.Cell, Since: c.since})
		w.Instances = append(w.Instances, placement.Instance{Cell: to.Cell, Slot: to.Slot, Holds: c.holds})
	}
	return moves
}
