package sim

import (
	"fmt"
	"maps"
	"strings"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
)

// Scenario is a reproducible run: a random seed and a schedule of faults.
type Scenario struct {
	Seed      uint64
	Cells     int
	Duration  time.Duration // length of the fault phase
	Network   NetworkOptions
	NAT       []NATKind       // see Options.NAT
	Distances []time.Duration // see Options.Distances
	Routing   bool            // machines run the cluster network, and are gateways
	Releases  bool            // see Options.Releases
	Faults    []Fault         // sorted by time
	// Signed requires the operator's signatures, and Synchronous selects that kind for all volumes. "colloid init" does both.
	Signed, Synchronous bool
	Witness             bool // see Options.Witness
	// Prepare, if set, is called when the cluster has formed, before the first fault. Tests use it to
	// break rules.
	Prepare func(w *World)
	// StaysUp leaves out the shutdown of all machines at the end, for a test that goes on using the world.
	StaysUp bool
	// Checkers of this run; nil means all of Checkers().
	Checkers []*Checker
}

// Recovery deadlines, measured from the last fault.
const (
	// stateWithin is the deadline for all stores to converge (CONV-2). It covers a minute of boot backoff and three
	// anti-entropy rounds.
	stateWithin = 3 * time.Minute
	// workloadsWithin is the deadline for running exactly the desired instances: up to 5 minutes of flap damping plus 2
	// to stop surplus instances.
	workloadsWithin = 9 * time.Minute
	// idleFor is how long the quiet cluster is watched afterwards.
	idleFor = 30 * time.Second
)

// Result summarizes a run.
type Result struct {
	Hash      uint64 // hash of everything the cells sent, stored and started
	Failure   error
	Virtual   time.Duration // simulated time
	Steps     uint64
	Datagrams uint64
	Bytes     uint64
	Cells     int           // final number of cells
	Writes    int           // operator writes that were accepted
	Converged time.Duration // from the last fault to equal state
	Settled   time.Duration // from the last fault until the desired instances run
	// Examined counts each rule's non-trivial checks.
	Examined map[string]int
}

// String returns the summary of a run in one line.
func (r Result) String() string {
	return fmt.Sprintf("%d cells, %v simulated, %d steps, %d datagrams (%.1f MB), %d writes; state converged %v and "+
		"instances converged %v after the last fault",
		r.Cells, r.Virtual.Round(time.Second), r.Steps, r.Datagrams, float64(r.Bytes)/1e6, r.Writes,
		r.Converged.Round(time.Millisecond), r.Settled.Round(time.Millisecond))
}

func (s Scenario) options(trace func(line string)) Options {
	options := Options{Seed: s.Seed, Cells: s.Cells, Network: s.Network, NAT: s.NAT, Trace: trace}
	options.Synchronous = s.Synchronous
	options.Witness = s.Witness
	options.Distances = s.Distances
	options.Releases = s.Releases
	if s.Routing {
		options.NetworkRange, options.Pools = "10.64.0.0/12", []string{"192.0.2.0/24"}
	}
	return options
}

// Run forms the cluster and injects the faults. It checks that the cluster makes progress with what is left, then
// repairs everything and checks that the cluster recovers. trace may be nil.
func (s Scenario) Run(trace func(line string)) (result Result) {
	w := New(s.options(trace))
	w.flaky = true
	oracle := newOracle(w)
	defer func() {
		result.Failure = w.Failure
		if p := recover(); p != nil {
			result.Failure = fmt.Errorf("seed %d at %.3f s, %w", s.Seed, w.now.Seconds(),
				&Violation{"panic", fmt.Errorf("%v", p)})
			w.Tracef("VIOLATION %v\n%s", result.Failure, stack())
		}

		result.Virtual, result.Steps, result.Cells = w.now, w.Steps, len(w.nodes)
		result.Datagrams, result.Bytes = w.Traffic()
		result.Writes = oracle.accepted
		result.Examined = w.examinations
	}()

	checkers := s.Checkers
	if checkers == nil {
		checkers = Checkers()
	}

	for _, c := range append(checkers, oracle.checker()) {
		w.AddChecker(c)
	}

	w.examined("BOOT-2")
	faults := s.Faults
	for len(faults) > 0 && faults[0].At == 0 && faults[0].Verb == Equip { // initial configuration
		if n := w.node(faults[0].Node); n != nil {
			w.Tracef("* %s", faults[0])
			n.equip(faults[0].Machine)
		}
		faults = faults[1:]
	}

	if err := w.Form(2 * time.Minute); err != nil {
		w.fail("BOOT-2", "%w", err)
		return result
	}
	if s.Signed && !w.RequireSignatures() {
		return result
	}
	if s.Prepare != nil {
		s.Prepare(w)
	}

	for _, f := range faults {
		w.After(f.At, func() { w.Apply(f) })
	}

	if w.Run(s.Duration) == nil && w.awaitProgress() {
		result.Converged, result.Settled = w.awaitRecovery()
	}

	result.Hash = w.finalHash()
	if w.Failure == nil && !s.StaysUp {
		w.shutDownAll()
	}
	return result
}

// awaitRecovery repairs everything and checks that the cluster recovers in time.
func (w *World) awaitRecovery() (converged, settled time.Duration) {
	w.repair()
	begin := w.now
	if !w.wait(stateWithin, "CONV-2", func() bool { return w.Formed() && w.sameState() }) {
		return
	}

	converged = w.now - begin
	if !w.wait(workloadsWithin-converged, "EXEC-1", func() bool { return w.placed() == nil && w.sameState() }) {
		return
	}

	settled = w.now - begin
	w.resolveAll()
	if w.Run(idleFor) != nil {
		return
	}

	// A timer, such as a rollout deadline, may have just caused a write that is still in flight.
	if !w.sameState() && w.Run(time.Second) != nil {
		return
	}

	if w.CheckSettled() == nil {
		w.tryProjects()
	}
	return converged, settled
}

// wait runs until done, checking every 100 ms of virtual time. A timeout is reported as a violation of the given rule.
func (w *World) wait(limit time.Duration, rule string, done func() bool) bool {
	w.examined(rule)
	for begin := w.now; !done(); {
		if w.now-begin >= limit {
			w.fail(rule, "not converged %v after the last fault: %v; %s", limit, w.placed(), w.describe())
			return false
		}
		if w.Run(100*time.Millisecond) != nil {
			return false
		}
	}

	return true
}

// repair ends all faults and brings every machine back to the cluster, as operators would.
func (w *World) repair() {
	w.Tracef("* repair everything")
	w.faultFree = true
	w.noteChange()
	w.Heal()
	w.network.epoch++
	w.network.networkFault, w.network.parted = w.network.epoch, w.network.epoch
	w.SetNetwork(NetworkOptions{})

	for _, n := range w.nodes {
		n.disk.full = false
		n.setRouters(false)
	}

	for _, n := range w.nodes {
		if n.host.away {
			n.host.comeBack()
		}
		if !n.starved {
			n.Resume()
		}
		n.Boot()
		w.rejoin(n)
	}

	w.uncordonAll()
	if w.forgot {
		w.After(time.Minute, w.reconnect)
	}
}

// reconnect rejoins cells that forgot each other during a partition, as an operator would have to.
func (w *World) reconnect() {
	for i, n := range w.nodes {
		if n.cell != nil && n.cell.AliveCount() < len(w.nodes) {
			for at := i + 1; ; at++ { // find a reachable seed
				if other := w.nodes[at%len(w.nodes)]; other.router == nil && other != n {
					n.Connect(other)
					break
				}
			}
		}
	}
}

// resolveAll resolves the remaining conflicts, replaces broken programs and schedules, and waits for the cluster to react.
func (w *World) resolveAll() {
	resolved, repaired := 0, 0
	for _, key := range w.conflicts() {
		n := w.nodes[w.random.IntN(len(w.nodes))]
		if id, ok := schema.SplitDrain(key); ok {
			w.uncordon(n, id)
		} else {
			f := Fault{Key: key, Replicas: 1 + w.random.IntN(3), Image: "/bin/resolved"}
			n.specify(&f, func(value []byte) { n.Resolve(key, value) })
		}
		resolved++
	}

	for _, wanted := range w.nodes[0].wanted() {
		if !wanted.frozen && (!works(wanted.applied.Image) || wanted.applied.Schedule != "") {
			f := Fault{Key: wanted.key, Replicas: 1, Image: "/bin/repaired"}
			n := w.nodes[w.random.IntN(len(w.nodes))]
			n.specify(&f, func(value []byte) { n.Set(f.Key, value, api.ExpectAny, nil) })
			repaired++
		}
	}

	if resolved+repaired == 0 {
		return
	}

	rule := "SAFE-3"
	if resolved == 0 {
		rule = "EXEC-1"
	}

	w.wait(workloadsWithin, rule, func() bool {
		return w.sameState() && len(w.conflicts()) == 0 && w.placed() == nil
	})
}

// conflicts lists the operator keys in CONFLICT on the first machine that is up.
func (w *World) conflicts() []string {
	for _, n := range w.nodes {
		if n.cell != nil {
			return n.conflicts()
		}
	}

	return nil
}

func (n *Node) conflicts() (keys []string) {
	n.desired().Walk("", func(r crdt.Register) bool {
		if r.Category() == schema.Operator && r.Conflicted() && needsChoice(r.Values()) {
			keys = append(keys, string(r.Name()))
		}
		return true
	})

	return keys
}

// needsChoice reports whether the concurrent values of a key are at least two different edits. The hold of a restore is no
// edit once another value shows that the restore has ended. Edits of files count as their specs, unless they yield. It does not
// use meshd's rule, so that SAFE-2 can judge that.
func needsChoice(values [][]byte) bool {
	edits := map[string]*workload.Spec{}
	var lastEnded uint64
	for _, value := range values {
		spec := decoded(value)
		if spec.Edit != (workload.Edit{}) {
			value, _ = workload.Encode(spec.Unedited())
		}
		if edits[string(value)] == nil || !spec.Yields() {
			edits[string(value)] = spec
		}
		if !spec.IsBeingRestored() {
			lastEnded = max(lastEnded, spec.RestoreID)
		}
	}

	maps.DeleteFunc(edits, func(_ string, spec *workload.Spec) bool {
		return spec.IsBeingRestored() && spec.RestoreID <= lastEnded
	})

	others := maps.Clone(edits)
	maps.DeleteFunc(others, func(_ string, spec *workload.Spec) bool { return spec.Yields() })
	if len(others) > 0 {
		edits = others
	}
	return len(edits) > 1
}

// sameState reports whether all cells are up, in the cluster, and have equal stores.
func (w *World) sameState() bool {
	for _, n := range w.nodes {
		if n.cell == nil || n.cell.ClusterID() != w.cluster ||
			n.cell.Store().Root() != w.nodes[0].cell.Store().Root() {
			return false
		}
	}
	return true
}

// describe summarizes each cell's state for a failure report.
func (w *World) describe() string {
	var b strings.Builder
	for _, n := range w.nodes {
		if n.cell == nil {
			fmt.Fprintf(&b, "n%d down; ", n.Index)
			continue
		}

		where := ""
		if n.cell.ClusterID() != w.cluster {
			where = " in another cluster"
		}

		fmt.Fprintf(&b, "n%d %s%s, %d alive, root %04x, runs %v; ", n.Index, n.cell.Phase(), where,
			n.cell.AliveCount(), n.cell.Store().Root()>>48, n.Running())
	}

	return b.String()
}
