package workloads

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/rollout"
	"colloid.net/meshd/workloads/runstate"
)

// purpose is the reason to prefetch an image or module.
type purpose uint8

const (
	forFailover purpose = iota // this cell is a failover candidate, and failover should need no pull
	forMove                    // volumes are moving here, and nothing may stop for an unavailable image
	forUpdate                  // likewise, for a reservation that a running instance must make way for
)

const (
	// failoverPrefetchDelay is how long a failover candidate waits for the replicas to become ready before prefetching
	// anyway. It gives their pulls priority.
	failoverPrefetchDelay = 10 * time.Second
	// slowFailoverAfter is how long a failover candidate may lack an image before it raises an alarm. An ordinary deploy
	// ends sooner.
	slowFailoverAfter = 30 * time.Second
	// failoverPrefetchesMax limits the outstanding requests for failover, so that updates do not queue behind them.
	failoverPrefetchesMax = 4
	// failoverImagesMax limits the images that a cell keeps for failover.
	failoverImagesMax = 1024
	// Exponential backoff after a failed prefetch.
	prepareBackoff    = 30 * time.Second
	prepareBackoffMax = 30 * time.Minute
	// lostFailures is the failure count assigned when a prefetched image is removed. It yields the maximum backoff.
	lostFailures = 8
	// interruptionsMax is the number of consecutive unanswered requests at which a prefetch begins to back off.
	interruptionsMax = 2
	// prepareAgain is how often a failover candidate repeats its prefetch, in case the image was evicted.
	prepareAgain = 6 * time.Hour
	// prepareTimeout is how long to wait without progress before treating the request as failed.
	prepareTimeout = time.Hour
	// prepareFailureMax limits a stored prefetch error, in bytes.
	prepareFailureMax = 200
)

// prefetches counts the prefetches of all workloads.
type prefetches struct {
	*localCell
	views      *views
	cells      *cells
	queue      *queue
	secrets    *secrets
	denials    *denials
	supervisor *supervisor
	rollouts   *rollouts
	ownership  *ownership
	tenancy    *tenancy

	count       int
	outstanding map[*prefetch]*workloadView // requests without an answer
	waiting     viewSet                     // for one of those to be answered
}

func (ps *prefetches) reset() {
	ps.count = 0
	ps.outstanding = map[*prefetch]*workloadView{}
	ps.waiting = viewSet{}
}

// prefetch is the state of one instance's prefetch.
type prefetch struct {
	id      runstate.InstanceID
	purpose purpose
	needed  bool // by the latest decision
	updates bool // its replica moves here in order to get this revision

	since       clock.Instant // when it was first needed, or its result was last forgotten
	asked       clock.Instant // time of the outstanding request or of its last progress, or 0
	done        clock.Instant // time of success, or 0
	again       clock.Instant // earliest retry
	failure     string        // last error, or ""
	failing     clock.Instant // since when it has failed, or 0
	failures    int           // consecutive failures
	excused     int           // how many of those came before another cell was known to have the image
	tried       bool          // requested on this connection, so runnerd may be pinning the image
	interrupted int           // consecutive connections that closed before the answer
}

func (v *workloadView) findPrefetch(slot uint16, digest uint64) *prefetch {
	for _, p := range v.prefetches {
		if p.id.Slot == slot && p.id.Digest == digest {
			return p
		}
	}
	return nil
}

// prefetch requests what the plan needs, and withdraws the rest.
func (ps *prefetches) prefetch(view *workloadView) {
	delete(ps.waiting, view)
	for _, p := range view.prefetches {
		// A reservation keeps its prefetch, and a cell that may not start anything keeps all those of a workload that
		// still has a spec. The others are withdrawn at the end, unless need marks them again.
		instance := ps.ownInstance(view, p.id.Slot, p.id.Digest)
		reserved := p.purpose == forUpdate && instance != nil && instance.State == schema.EndpointReserved
		cannotAct := !ps.cells.cluster.MayStart && view.spec != nil
		p.needed = reserved || cannotAct
	}

	for _, step := range view.plan.Steps {
		if step.Action == decide.Prepare && ps.cells.mode.authoritative {
			ps.request(view, ps.need(view, step.Record.Slot, step.Record.Digest, forUpdate))
		}
	}

	// If a prefetch keeps failing, this cell denies the revision, so that another cell is tried.
	for _, p := range view.prefetches {
		// An update is judged as a rollout instead, so that a missing image does not send its replica round the cluster.
		judged := p.id.Digest == view.digest && ps.rollouts.onTrial(view)
		holdsUpReplica := p.needed && p.purpose == forUpdate && p.failing != 0
		if !holdsUpReplica || view.spec == nil || judged {
			continue
		}
		if ps.elapsed(view, p.failing, rollout.Deadline(view.spec)) {
			ps.denials.deny(view, p.id.Digest, p.failure)
		}
	}

	results := ps.prefetchForMoves(view)
	if view.plan.Prefetch {
		ps.prefetchForFailover(view)
		results = append(results, ps.overtakenReservations(view)...)
	}
	ps.publishFetched(view, results)

	view.prefetches = slices.DeleteFunc(view.prefetches, func(p *prefetch) bool { return !p.needed && ps.withdraw(view, p) })
}

// need marks a prefetch as needed by the latest decision, creating it if necessary.
func (ps *prefetches) need(view *workloadView, slot uint16, digest uint64, why purpose) *prefetch {
	p := view.findPrefetch(slot, digest)
	if p == nil {
		p = &prefetch{id: runstate.InstanceID{KeyHash: view.hash, Slot: slot, Digest: digest}, since: ps.host.Now()}
		view.prefetches = append(view.prefetches, p)
		ps.count++
	}

	if why == forMove && p.needed && p.purpose == forUpdate {
		return p // a reservation needs it too
	}

	if why > p.purpose {
		p.done, p.again = 0, 0 // the image may have been evicted, and host policy has yet to see the secrets
	}

	p.needed, p.purpose = true, why
	return p
}

func (ps *prefetches) isCaughtUp() bool {
	return ps.cells.cluster.MayStart && ps.cells.mode.authoritative && !ps.cells.mode.booting
}

// prefetchForFailover fetches the desired revision on a failover candidate, unless its rollout has stalled.
func (ps *prefetches) prefetchForFailover(view *workloadView) {
	slot := view.plan.PrefetchSlot
	if !ps.isCaughtUp() || view.stalled() {
		return
	}
	if !ps.secrets.available(view.key, view.spec) {
		ps.views.bodiless.add(view)
		return
	}
	if ps.count >= failoverImagesMax && view.findPrefetch(slot, view.digest) == nil {
		return
	}

	if p := view.findPrefetch(slot, view.digest); p != nil && p.needed && p.purpose == forMove {
		return
	}

	p := ps.need(view, slot, view.digest, forFailover)
	starting := slices.ContainsFunc(view.plan.Replicas, func(r decide.Replica) bool { return !r.Updated && !r.Finished })
	switch {
	case p.done != 0 && !ps.elapsed(view, p.done, prepareAgain):
		// The image was fetched recently enough.
	case p.done == 0 && starting && !ps.elapsed(view, p.since, failoverPrefetchDelay):
		// The replicas' own pulls go first.
	default:
		ps.request(view, p)
	}
}

// request asks runnerd for a prefetch, unless it is done, outstanding or backing off.
func (ps *prefetches) request(view *workloadView, p *prefetch) {
	if p.asked != 0 {
		if !ps.elapsed(view, p.asked, prepareTimeout) {
			return
		}
		ps.prefetchAnswered(view, p.id)
		p.fail(ps.host.Now(), fmt.Sprintf("runnerd has not answered for %v", prepareTimeout))
	}

	prepared := p.purpose != forFailover && p.done != 0 // only a failover candidate repeats a prefetch that has succeeded
	if prepared || !ps.elapsed(view, p.again, 0) {
		return
	}

	failovers := 0
	for other := range ps.outstanding {
		if other.purpose == forFailover {
			failovers++
		}
	}

	overFailoverLimit := p.purpose == forFailover && failovers >= failoverPrefetchesMax
	if len(ps.outstanding) >= runstate.PreparesMax || overFailoverLimit {
		ps.waiting.add(view)
		return
	}

	action := runstate.Action{Kind: runstate.Prepare, ID: p.id, Key: view.key, Spec: ps.views.rawOf(view, p.id.Digest)}
	action.StartsSoon = p.purpose != forFailover

	// A failover candidate gets no secrets. An update or a move does, so that host policy can check them.
	if action.StartsSoon && !ps.secrets.fillEnvironment(&action) {
		return
	}
	if !ps.supervisor.send(view, action) {
		return
	}

	p.asked, p.tried = ps.host.Now(), true
	ps.outstanding[p] = view
	ps.wakeAt(view, p.asked.Add(prepareTimeout))
}

// withdraw ends a prefetch, so that runnerd stops fetching and unpins the image. It reports whether that is done.
func (ps *prefetches) withdraw(view *workloadView, p *prefetch) bool {
	instance := ps.ownInstance(view, p.id.Slot, p.id.Digest)

	// An instance that has started has taken over the request, so runnerd has nothing to withdraw.
	used := instance != nil && instance.Exists()
	if p.tried && !used && !ps.supervisor.send(view, runstate.Action{Kind: runstate.Withdraw, ID: p.id}) {
		return false
	}

	ps.endRequest(p)
	ps.count--
	return true
}

// withdrawAll ends the prefetches for a cluster that the cell has left. runnerd would keep their images until meshd disconnects.
func (ps *prefetches) withdrawAll() {
	for _, key := range slices.Sorted(maps.Keys(ps.views.all)) {
		view := ps.views.all[key]
		for _, p := range view.prefetches {
			ps.withdraw(view, p)
		}
	}
}

// prefetchAnswered ends the outstanding request for an instance, if there is one.
func (ps *prefetches) prefetchAnswered(view *workloadView, id runstate.InstanceID) {
	if p := view.findPrefetch(id.Slot, id.Digest); p != nil {
		ps.endRequest(p)
	}
}

func (ps *prefetches) endRequest(p *prefetch) {
	if p.asked != 0 {
		p.asked = 0
		delete(ps.outstanding, p)
		ps.queue.enqueueAll(ps.waiting)
	}
}

func (p *prefetch) fail(now clock.Instant, why string) {
	p.failures++
	p.done, p.failure, p.failing = 0, why, cmp.Or(p.failing, now)
	p.again = now.Add(backoff(p.failures))
	if p.purpose == forMove {
		p.again = now.Add(prepareBackoff) // an operator is waiting for the drain
	}
}

func backoff(failures int) time.Duration {
	return min(prepareBackoff<<min(failures-1, 16), prepareBackoffMax)
}

// invalidatePrefetches forgets all results after a hello from runnerd, whose policy may have changed.
func (ps *prefetches) invalidatePrefetches(isNewConnection bool) {
	for _, view := range ps.views.all {
		for _, p := range view.prefetches {
			if isNewConnection {
				p.noteReconnect(ps.host.Now())
			}
			if p.interrupted < interruptionsMax {
				p.again = 0 // it may be retried at once
			}

			if p.done != 0 {
				p.since = ps.host.Now() // the image is probably still there, so it is too early for an alarm
			}

			ps.endRequest(p)
			p.done = 0
			p.clearFailure()
			ps.queue.enqueue(view)
		}
	}
}

// noteReconnect counts a request that the previous connection to runnerd has left unanswered. One that is interrupted
// again and again backs off, since it may be crashing runnerd.
func (p *prefetch) noteReconnect(now clock.Instant) {
	p.tried = false
	if p.asked == 0 {
		p.interrupted = 0
		return
	}

	p.interrupted++
	if p.interrupted >= interruptionsMax {
		p.again = now.Add(backoff(p.interrupted - interruptionsMax + 1))
	}
}

func (p *prefetch) clearFailure() {
	p.failure = ""
	p.failing = 0
	p.failures = 0
	p.excused = 0
}

// retryFailed ends the backoff of the prefetches that updates wait for. It is called when a cell has come back, which
// may have their images.
func (ps *prefetches) retryFailed() {
	for view := range ps.cells.get(ps.self).workloads {
		for _, p := range view.prefetches {
			if p.purpose == forUpdate && p.failing != 0 {
				p.again = 0
				p.failures = 0
				p.excused = 0
				ps.queue.enqueue(view)
			}
		}
	}
}

// lookupPrefetch returns the prefetch of an instance, or nil.
func (ps *prefetches) lookupPrefetch(id runstate.InstanceID) (*workloadView, *prefetch) {
	for p, view := range ps.outstanding {
		if p.id == id {
			return view, p
		}
	}

	for _, view := range ps.views.all {
		if view.hash == id.KeyHash {
			return view, view.findPrefetch(id.Slot, id.Digest)
		}
	}

	return nil, nil
}

// HelperPrepared records the result of a Prepare action; failure is empty on success. A failure after a success means
// that the image was removed. Other unexpected results are ignored.
func (o *Orchestrator) HelperPrepared(id runstate.InstanceID, failure string) {
	view, p := o.prefetches.lookupPrefetch(id)
	if p == nil {
		return
	}

	if p.asked == 0 { // no request is outstanding
		imageRemoved := p.done != 0 && failure != ""
		if !imageRemoved {
			return
		}
		// The removal was deliberate, so a failover candidate waits for the longest backoff before it fetches again.
		if p.purpose == forFailover {
			p.failures = lostFailures
		}
	}

	o.prefetches.endRequest(p)
	o.queue.enqueue(view)
	p.interrupted = 0
	if failure == "" {
		p.done = o.host.Now()
		p.again = 0
		p.clearFailure()
		return
	}

	p.fail(o.host.Now(), string(schema.Printable(failure, prepareFailureMax)))
	o.host.Log(controller.LevelWarning, "cannot prepare "+view.key+" ("+hex64(id.Digest)+"): "+p.failure)
}

// waitsForPreparation returns the status reason for an update that is blocked on a prefetch, or "".
func (r *reporter) waitsForPreparation(view *workloadView) string {
	for _, p := range view.prefetches {
		text := "on " + r.self.String() + ": the update is waiting, "
		switch {
		case p.purpose != forUpdate || p.done != 0:
		case p.failure != "":
			return text + "prefetch failed: " + p.failure
		default:
			return text + "its image or module is being fetched"
		}
	}

	return ""
}

// slowFailoverAlarm reports that this cell would take a service over, but would first have to fetch its image. A fetch
// in progress needs no action, so only one that fails is a warning.
func (r *reporter) slowFailoverAlarm(view *workloadView, add func(api.Alarm)) {
	if !view.plan.Prefetch || !view.dependsOnOneCell() {
		return
	}

	p := view.findPrefetch(view.plan.PrefetchSlot, view.digest)
	if p == nil || p.done != 0 || !p.since.Add(slowFailoverAfter).Reached(r.host.Now()) {
		return
	}

	severity := api.Info
	text := fmt.Sprintf("%s: a failover would wait for %s, which is still fetching the image", view.name, r.self)
	hint := "Wait for this alarm to clear before you stop a host."
	if p.failure != "" {
		severity = api.Warning
		text = fmt.Sprintf("%s: %s would take over in a failover, but does not have the image: %s", view.name, r.self, p.failure)
		hint = "Check the registry, and that host's disk space. The host keeps trying to fetch the image."
	}

	add(api.AlarmWorkloadSlowFailover.New(severity, text, hint).ForWorkload(view.key))
}

// failoverReason returns the placement reason for a failover candidate. Prefetch progress is known only for this cell.
func (r *reporter) failoverReason(view *workloadView, ranked *decide.Ranked) string {
	text := ranked.Reason + "; failover candidate"
	if ranked.Cell != r.self {
		return text
	}

	switch p := cmp.Or(view.findPrefetch(view.plan.PrefetchSlot, view.digest), &prefetch{}); {
	case p.failure != "":
		return text + ", prefetch failed: " + p.failure
	case p.done != 0:
		return text + ", prepared"
	case p.asked != 0:
		return text + ", prefetching"
	}

	return text + ", not prepared yet"
}
