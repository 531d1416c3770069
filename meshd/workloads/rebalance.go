package workloads

import (
	"maps"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/decide"
)

// rebalancesMax limits the requests in progress.
const rebalancesMax = 4

// rebalance is a "colloid cluster rebalance" request. It is answered over several ticks.
type rebalance struct {
	keys   []string // workloads that remain to be examined
	layout *layout  // of the projects, which is planned after the other workloads
	dryRun bool
	result api.Rebalance
	reply  func(controller.Response)
}

// rebalancer serves "colloid cluster rebalance".
type rebalancer struct {
	*localCell
	views     *views
	cells     *cells
	queue     *queue
	ownership *ownership
	describe  func(*workloadView) *decide.Workload
	tenancy   *tenancy

	requests []*rebalance // in progress, oldest first
}

// requestedMove returns the cell to which "colloid cluster rebalance" sent an instance, or 0.
func (rb *rebalancer) requestedMove(view *workloadView, cell wire.CellID, instance *schema.EndpointInstance) wire.CellID {
	for _, move := range rb.views.rollout(view).moves {
		namesInstance := move.From == cell && move.Slot == instance.Slot && move.Since == instance.Since
		if namesInstance && rb.cells.get(move.To).Live() {
			return move.To
		}
	}
	return 0
}

// isMoving reports whether a requested move is still in progress. One whose destination cannot take it is not.
func (rb *rebalancer) isMoving(view *workloadView) bool {
	for cell, instance := range view.instances() {
		if !instance.Exists() || !rb.cells.get(cell).Live() || rb.requestedMove(view, cell, instance) == 0 {
			continue
		}

		// The plan has given the replica its destination, and the instance has yet to stop.
		if !view.placed(cell, instance.Slot) {
			return true
		}

		// The volumes move first, and the plan follows them. A move that waits for max_unavailable is still in progress.
		if view.hasVolumes() && len(rb.tenancy.destinations(view, instance.Slot, cell)) > 0 {
			return true
		}
	}

	return false
}

// rebalanceCommand moves replicas to the cells that would get them if they were started now. The payload is one
// byte of flags, such as api.RebalanceDryRun.
func (rb *rebalancer) rebalanceCommand(payload []byte, reply func(controller.Response)) {
	switch self := rb.host.Self(); {
	case len(payload) != 1 || payload[0]&^(api.RebalanceDryRun|api.RebalanceOnlyReturns) != 0:
		reply(controller.Failure(api.ErrorInvalid, "rebalance: malformed request"))
	case self.Booting:
		reply(controller.Syncing())
	case self.Isolated:
		reply(controller.Failure(api.ErrorBusy, "rebalance: this host is cut off from most others\n  Use one of those hosts."))
	case len(rb.requests) == rebalancesMax:
		reply(controller.Failure(api.ErrorAgain, "rebalance: other requests are in progress"))
	default:
		rb.requests = append(rb.requests, &rebalance{
			keys: rb.views.workloadKeys(), dryRun: payload[0]&api.RebalanceDryRun != 0, result: api.Rebalance{Moves: []api.Move{}},
			reply: reply, layout: newLayout(rb.tenancy, payload[0]&api.RebalanceOnlyReturns != 0),
		})
		rb.continueRebalance()
	}
}

// continueRebalance does one tick's share of the oldest request.
func (rb *rebalancer) continueRebalance() {
	r := rb.requests[0]
	left := workPerTick
	for ; left > 0 && len(r.keys) > 0; r.keys = r.keys[1:] {
		if view := rb.views.workloads[r.keys[0]]; view != nil {
			left -= workPerWorkload + rb.rebalanceWorkload(view, r)
		}
	}

	for left > 0 && !r.layout.isComplete() {
		left -= workPerWorkload + r.layout.advance()
	}
	if !r.layout.isComplete() {
		return
	}

	for _, key := range slices.Sorted(maps.Keys(r.layout.cellOf)) {
		if view := rb.views.workloads[key]; view != nil {
			rb.request(view, r.layout.movesOf(view), r)
		}
	}

	rb.requests = rb.requests[1:]
	r.reply(controller.JSON(r.result))
}

// rebalanceWorkload moves the replicas of one workload if it is healthy and does not move with a project. It returns the
// work done.
func (rb *rebalancer) rebalanceWorkload(view *workloadView, r *rebalance) int {
	rb.queue.refresh(view)
	if !view.mayRebalance() || rb.views.homeProject(view) != "" || r.layout.onlyReturns {
		return 0
	}

	lacksVolumes := view.hasVolumes() && rb.ownership.dataCell(view, 0) == 0
	if lacksVolumes || rb.ownership.isPaused(view) { // only working volumes can move
		return 0
	}

	var moves []schema.Assignment
	var work int
	if view.hasVolumes() && len(rb.views.groups[view.group]) > 1 {
		moves, work = rb.groupMoves(view)
	} else {
		moves, work = rb.workloadMoves(view)
	}

	moves = moves[:min(len(moves), schema.AssignmentsMax)]
	rb.request(view, r.layout.admit(view, moves), r)
	return work
}

// request adds the moves of a workload to the result and, except in a dry run, has them carried out.
func (rb *rebalancer) request(view *workloadView, moves []schema.Assignment, r *rebalance) {
	for _, m := range moves {
		r.result.Moves = append(r.result.Moves, api.Move{Key: view.key, Slot: int(m.Slot), From: m.From.String(), To: m.To.String()})
	}

	if len(moves) > 0 && !r.dryRun {
		rb.host.Publish(schema.RolloutKey(view.name, schema.RolloutMoves), schema.AppendAssignments(nil, moves))
	}
}

// mayRebalance reports whether a workload is healthy, and could be stopped and started elsewhere.
func (v *workloadView) mayRebalance() bool {
	if v.frozen || v.rolloutFailure != nil || v.spec.NoFailover {
		return false
	}
	return !v.spec.Job && v.spec.Restart != workload.RestartNever // a move would run it again
}

// workloadMoves returns the moves of a workload that shares no volumes, and the work done.
func (rb *rebalancer) workloadMoves(view *workloadView) (moves []schema.Assignment, work int) {
	relocations, work := decide.Rebalance(&rb.cells.cluster, rb.describe(view))
	for _, m := range relocations {
		x := m.Instance
		moves = append(moves, schema.Assignment{Slot: x.Slot, From: x.Cell, To: m.To, Since: x.Since})
	}
	return moves, work
}

// groupMoves is like workloadMoves for a member of a group. Moving shared volumes stops all members, which is worth it
// only if their writes become faster.
func (rb *rebalancer) groupMoves(view *workloadView) (moves []schema.Assignment, work int) {
	if !rb.views.mayStopGroup(view.group) {
		return nil, 0
	}

	for cell, instance := range view.instances() {
		slot := instance.Slot
		distance := rb.ownership.distance(view, slot, cell)
		if distance == 0 || instance.State != schema.EndpointReady || cell != rb.ownership.dataCell(view, slot) {
			continue
		}

		work += len(rb.cells.cluster.Live)
		if hosts := rb.tenancy.hostsFor(view.key, slot); len(hosts) > 0 && rb.ownership.distance(view, slot, hosts[0]) < distance {
			moves = append(moves, schema.Assignment{Slot: slot, From: cell, To: hosts[0], Since: instance.Since})
		}
	}

	return moves, work
}

// mayStopGroup reports whether a rebalance may stop everything that runs on the volumes of a group.
func (v *views) mayStopGroup(group string) bool {
	for _, member := range v.groups[group] {
		for _, instance := range member.instances() {
			if instance.Exists() && !instance.Finished && !member.mayRebalance() {
				return false
			}
		}
	}

	return true
}
