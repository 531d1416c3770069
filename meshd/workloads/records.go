package workloads

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/job"
)

// rolloutView mirrors the rollout.* keys of one workload name.
type rolloutView struct {
	fields          map[string]struct{}                 // fields that have a value
	rolloutFailures []schema.RolloutFailure             // sorted by cell
	good            []byte                              // encoded spec
	revisions       map[string]revision                 // by field
	fetched         map[wire.CellID][]schema.Assignment // see schema.RolloutFetched
	crashed         map[wire.CellID]schema.CrashMark
	done            map[uint64]*schema.CellEndpoint // by replica
	moves           []schema.Assignment
	born            uint64 // see schema.RolloutBorn
	runs            job.Runs
}

// siblingsOf returns the non-empty values of a register. They are valid until the next write.
func siblingsOf(r crdt.Register, found bool) (values [][]byte) {
	for raw := entriesOf(r, found); len(raw) > 0; {
		var value []byte
		_, value, raw, _ = wire.NextEntry(raw)
		if len(value) > 0 {
			values = append(values, value)
		}
	}
	return values
}

// viewRollout mirrors one rollout key and applies it to the workload of that name.
func (o *Orchestrator) viewRollout(key string) {
	name, field, ok := schema.SplitRollout(key)
	// The list of revisions and their outcomes affect no placement, and are read from the store when needed.
	if !ok || field == schema.RolloutRevisions || field == schema.RolloutMarks {
		return
	}

	view := o.views.rollouts[name]
	if view == nil {
		view = &rolloutView{
			fields: map[string]struct{}{}, revisions: map[string]revision{}, fetched: map[wire.CellID][]schema.Assignment{},
			done: map[uint64]*schema.CellEndpoint{}, crashed: map[wire.CellID]schema.CrashMark{},
		}
		o.views.rollouts[name] = view
	}

	newest, _ := o.host.Value(key)
	values := siblingsOf(o.host.Store().Get([]byte(key)))
	view.set(field, newest, values)
	view.fields[field] = struct{}{}
	if len(values) == 0 {
		delete(view.fields, field)
	}
	if len(view.fields) == 0 {
		delete(o.views.rollouts, name)
	}

	// A deleted workload is included, because its remaining records are read against these keys too; see isStale.
	for _, kind := range workloadKinds {
		if w := o.views.all[kind+name]; w != nil {
			if field == schema.RolloutAttended {
				w.attended = o.host.Now()
			}
			if field == schema.RolloutMoves || strings.HasPrefix(field, schema.RolloutCrashed) {
				o.queue.enqueueProject(w)
			}
			o.rollouts.applyRollout(w)
		}
	}
}

// set decodes one field. values are its concurrent values, which every cell merges in the same way. newest is the one
// with the highest dot.
func (v *rolloutView) set(field string, newest []byte, values [][]byte) {
	kind, suffix, _ := strings.Cut(field, "-")
	number, _ := strconv.ParseUint(suffix, 16, 64)
	switch {
	case field == schema.RolloutFailed:
		v.rolloutFailures = nil
		for _, value := range values {
			if rolloutFailure, err := schema.ParseRolloutFailure(value); err == nil {
				v.rolloutFailures = append(v.rolloutFailures, rolloutFailure)
			}
		}
		slices.SortFunc(v.rolloutFailures, func(a, b schema.RolloutFailure) int { return cmp.Compare(a.Cell, b.Cell) })
	case field == schema.RolloutRun:
		v.runs = job.Runs{}
		for _, value := range values {
			if r := job.ParseRuns(value); r.Latest > v.runs.Latest {
				v.runs = r
			}
		}
	case field == schema.RolloutBorn:
		v.born = 0
		for _, value := range values {
			born, _ := strconv.ParseUint(string(value), 10, 63)
			v.born = max(v.born, born)
		}
	case field == schema.RolloutAttended:
	case field == schema.RolloutMoves:
		v.moves = assignmentsOf(values)
	case kind+"-" == schema.RolloutFetched:
		delete(v.fetched, wire.CellID(number))
		if len(values) > 0 {
			v.fetched[wire.CellID(number)] = assignmentsOf(values)
		}
	case kind+"-" == schema.RolloutCrashed:
		delete(v.crashed, wire.CellID(number))
		if mark, ok := schema.ParseCrashMark(newest); ok {
			v.crashed[wire.CellID(number)] = mark
		}
	case kind+"-" == schema.RolloutDone:
		delete(v.done, number)
		for _, value := range values { // concurrent values of one replica differ only after a partition
			done, err := schema.ParseCellEndpoint(value)
			if err == nil && len(done.Instances) > 0 && outranksArchived(&done.Instances[0], v.done[number]) {
				v.done[number] = &done
			}
		}
	default:
		// All other fields hold a spec: the last good one, a previous one, or one that still runs.
		r, ok := decodeRevision(newest)
		v.revisions[field] = r
		if !ok {
			delete(v.revisions, field)
		}
		if field == schema.RolloutGood {
			v.good = r.raw
		}
	}
}

// assignmentsOf merges lists of assignments, oldest first.
func assignmentsOf(values [][]byte) (all []schema.Assignment) {
	for _, value := range values {
		list, _ := schema.ParseAssignments(value)
		all = append(all, list...)
	}
	slices.SortStableFunc(all, func(a, b schema.Assignment) int { return cmp.Compare(a.Since, b.Since) })
	return all
}
