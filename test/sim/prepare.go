package sim

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/placement"
	"colloid.net/meshd/workloads/runstate"
)

// preparing models a host's sequential prefetch queue. Fetched images survive a power loss; queued requests do not.
type preparing struct {
	// Fetch is the time to fetch and compile an image or module. A start without a prefetch takes that much longer.
	Fetch time.Duration
	// Missing returns the reason why a spec cannot be prefetched, or "".
	Missing func(spec *workload.Spec) string
	// Mute simulates a runnerd that never responds to Prepare.
	Mute bool

	Prepared int             // requests received
	here     map[string]bool // images and modules on the disk
	// held maps the requests that have not been withdrawn to their workloads. runnerd keeps their images.
	held    map[runstate.InstanceID]string
	line    []runstate.Action
	busy    bool
	fetched int // fetch attempts
}

// In random runs, one in fetchFailsOneIn prefetches fails.
const fetchFailsOneIn = 5

// prepareTime is the fetch time in random runs, long enough to overlap other events.
const prepareTime = 700 * time.Millisecond

// prepare handles a prefetch request. It responds immediately if the image is cached.
func (h *host) prepare(action runstate.Action) {
	h.Prepared++
	spec, err := workload.Decode(action.Spec)
	if err != nil {
		panic("sim: an invalid specification of " + action.Key + " is to be prepared: " + err.Error())
	}
	if h.instances[action.ID] != nil {
		h.answer(action, "")
		return
	}

	if h.held == nil {
		h.held = map[runstate.InstanceID]string{}
	}
	h.held[action.ID] = action.Key

	if h.Deny != nil {
		if reason := h.Deny(spec); reason != "" {
			h.deny(&instance{id: action.ID, key: action.Key, spec: action.Spec, runs: spec}, reason)
			return
		}
	}

	if h.Mute {
		return
	}
	if !placement.Fetches(spec) {
		h.answer(action, "")
		return
	}

	h.line = append(h.line, action)
	h.work()
}

// withdraw removes a queued request. One in progress still completes.
func (h *host) withdraw(action runstate.Action) {
	delete(h.held, action.ID)
	h.line = slices.DeleteFunc(h.line, func(a runstate.Action) bool { return a.ID == action.ID })
}

// work starts the first queued prefetch.
func (h *host) work() {
	if h.busy || len(h.line) == 0 {
		return
	}

	action := h.line[0]
	spec, _ := workload.Decode(action.Spec)
	h.line = h.line[1:]
	h.busy = true
	run, connection := h.run, h.connection

	took := h.Fetch
	if h.here[spec.Image] {
		took = time.Millisecond
	}

	h.node.world.After(took, func() {
		if h.run != run || h.connection != connection {
			return
		}

		h.busy = false
		failure := ""
		h.fetched++
		if h.node.world.flaky && h.fetched%fetchFailsOneIn == 0 && !h.here[spec.Image] {
			failure = "the registry does not answer"
		} else if h.Missing != nil {
			failure = h.Missing(spec)
		}

		if failure == "" {
			h.here[spec.Image] = true
		}

		h.node.world.Tracef("n%d finished prefetching %s%s", h.node.Index, action.Key, map[bool]string{true: " with error: " + failure}[failure != ""])
		h.answer(action, failure)
		h.work()
	})
}

func (h *host) answer(action runstate.Action, failure string) {
	if !h.away {
		h.node.input(func(now clock.Instant) {
			h.node.cell.Do(now, func() { h.node.Orchestrator().HelperPrepared(action.ID, failure) })
		})
	}
}

// dropPreparing discards all requests when the connection closes.
func (h *host) dropPreparing() {
	h.held, h.line, h.busy = nil, nil, false
	h.connection++
}

// fetchTime returns the extra start delay for an image that is not cached.
func (h *host) fetchTime(spec *workload.Spec) time.Duration {
	if !placement.Fetches(spec) || h.here[spec.Image] {
		return 0
	}
	h.here[spec.Image] = true
	return h.Fetch
}

// checkPrefetch verifies that a cell prefetches only for updates, moves or as a failover candidate, only with authoritative
// state, and with bounded concurrency.
func checkPrefetch() *Checker {
	still := stillness{}
	look := func(w *World) error {
		isStill := true
		for _, n := range w.nodes {
			isStill = n.awake() && still.observe(n) && isStill
		}
		if !isStill {
			return nil
		}

		return w.checkCandidates()
	}

	return &Checker{Name: "PREFETCH", Action: (*World).checkPrefetchRequest, Every: stillAfter, Periodic: look}
}

// checkCandidates counts the machines that keep the image of a workload without having a replica of it. In a still cluster,
// each replica has at most one failover candidate, and one destination for its volumes.
func (w *World) checkCandidates() error {
	first := w.firstUp()
	for _, one := range first.wanted() {
		if one.frozen {
			continue
		}

		limit := int(max(one.spec.Replicas, one.applied.Replicas))
		if len(one.spec.Volumes) > 0 {
			limit *= 2
		}

		candidates, records := 0, announced(first, one.key)
		for _, n := range w.nodes {
			keepsImage := slices.Contains(slices.Collect(maps.Values(n.host.held)), one.key)
			if keepsImage && len(records[n.ID()]) == 0 {
				candidates++
			}
		}
		if candidates > limit {
			return fmt.Errorf("%d machines keep the image of %s for a failover, want at most %d", candidates, one.key, limit)
		}
	}

	return nil
}

// checkPrefetchRequest verifies the form of one request, and that it follows from the cell's own plan.
func (w *World) checkPrefetchRequest(n *Node, action runstate.Action) error {
	if action.Kind != runstate.Prepare {
		return nil
	}

	w.examined("PREFETCH")
	spec, err := workload.Decode(action.Spec)
	plan := n.Orchestrator().Plan(action.Key)
	planned := slices.ContainsFunc(plan.Steps, func(s decide.Step) bool { return s.Record.Slot == action.ID.Slot })

	// An update or a move also prepares a process, so that host policy checks it before anything stops.
	isMoving := n.assembly.Volumes.Destination(action.Key, action.ID.Slot) != 0
	isAboutToStart := planned || isMoving
	justified := err == nil && (placement.Fetches(spec) || isAboutToStart)
	switch {
	case !justified:
		return fmt.Errorf("n%d prefetches %s, which has no image or module", n.Index, action.Key)
	case n.cell.Phase() == cell.Booting || !n.cell.MayStart():
		return fmt.Errorf("n%d prefetches %s while the cell is %s and must not start instances", n.Index, action.Key, n.cell.Phase())
	case len(n.host.line)+1 > runstate.PreparesMax:
		return fmt.Errorf("n%d has %d prefetches in flight", n.Index, len(n.host.line)+1)
	}

	if plan.Prefetch || planned || isMoving {
		return nil
	}

	return fmt.Errorf("n%d prefetches %s but is not a failover candidate", n.Index, action.Key)
}
