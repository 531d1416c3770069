package workloads

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/runstate"
)

// evacuation implements controller.Evacuator.
type evacuation struct {
	*localCell
	runner     *runnerState
	views      *views
	cells      *cells
	supervisor *supervisor

	until clock.Instant // end of the handover, then of the stop phase; clock.Never when idle
	due   clock.Instant // until, or clock.Never once a tick has seen it
	stop  bool          // the remaining instances are being stopped
	force bool

	cancelsOnTimeout bool // instead of stopping the instances that still serve when the handover ends
}

func (e *evacuation) reset() {
	e.until, e.due = clock.Never, clock.Never
	e.stop, e.force, e.cancelsOnTimeout = false, false, false
}

func (e *evacuation) isStopping() bool { return e.stop }

// BeginLeave starts the handover, which may take up to limit. It refuses if leaving would stop a frozen workload,
// unless force allows that.
func (e *evacuation) BeginLeave(limit time.Duration, force, _ bool) error {
	if key, found := e.frozenHere(); found && !force {
		return e.frozenRefusal(key)
	}
	if e.host.Self().Booting {
		limit = 0 // no peer is known that could take over
	}

	e.cancelsOnTimeout = limit > 0 && !force // a limit of 0 asks for no handover
	e.force = force
	e.stop = false
	e.until = e.host.Now().Add(limit)
	e.due = e.until
	return nil
}

func (e *evacuation) ContinueLeave() (done bool, err error) {
	done, err = e.advance()
	if done || err != nil {
		e.until, e.due, e.stop = clock.Never, clock.Never, e.stop && done
	}
	return done, err
}

func (e *evacuation) CancelLeave() { e.until, e.due, e.stop = clock.Never, clock.Never, false }

// tick clears a deadline that has passed, because a wrapping evacuator may not pass ContinueLeave on.
func (e *evacuation) tick() {
	if e.due.Reached(e.host.Now()) {
		e.due = clock.Never
	}
}

// advance takes a leave through its two phases: the handover, in which other cells replace the instances, and then the
// stop of those that remain. done reports that the cell may go. An error cancels the leave.
func (e *evacuation) advance() (done bool, err error) {
	now, runner := e.host.Now(), e.runner
	runnerIsAway := !runner.listed || runner.silent
	if runnerIsAway && len(e.Remaining()) > 0 {
		return e.advanceWithoutRunner()
	}

	// With runnerd disconnected, Remaining was empty above, so actual lists only exited and denied instances.
	if len(runner.actual) == 0 || !runner.connected {
		return true, nil // nothing is left to stop
	}

	// The handover ends at its deadline, or at once if no cell could take over.
	handoverEnds := !e.stop && (e.until.Reached(now) || !e.hasPeers())
	if handoverEnds {
		if err := e.checkStop(); err != nil {
			return false, err
		}
		e.stopRest()
	}

	return e.until.Reached(now), nil // after stopRest, this is the timeout of the stop phase
}

// advanceWithoutRunner is advance for a cell on which instances may be running, but runnerd cannot be told to stop them.
func (e *evacuation) advanceWithoutRunner() (done bool, err error) {
	if !e.until.Reached(e.host.Now()) && !e.runner.unsupervised() {
		return false, nil // runnerd may be restarting
	}
	if !e.force {
		return false, errors.New("runnerd is gone, so these instances cannot be stopped: " + leftText(e.Remaining()) +
			"\n  Restart Colloid, or leave them running with `colloid cells leave --force`.")
	}
	return true, nil
}

// checkStop returns an error if the instances that remain after the handover must not be stopped.
func (e *evacuation) checkStop() error {
	if key, found := e.frozenHere(); found && !e.force {
		return e.frozenRefusal(key)
	}
	if key := e.stillServing(); key != "" && e.cancelsOnTimeout && e.hasPeers() {
		return errors.New(key + " has no ready replacement, so this host stays\n" +
			"  See `" + cmdline.Format("colloid explain %s", key) +
			"`, allow more time with --drain, or stop it with `colloid cells leave --force`.")
	}
	return nil
}

// hasPeers reports whether another cell could take over.
func (e *evacuation) hasPeers() bool {
	for m := range e.host.Members() {
		if m.ID != e.self && (m.State == schema.Alive || m.State == schema.Suspect) {
			return true
		}
	}
	return false
}

// stopRest begins to stop all remaining instances.
func (e *evacuation) stopRest() {
	longest := runstate.GraceDefault
	for _, actual := range e.runner.actual {
		longest = max(longest, graceOf(&actual))
	}
	e.stop, e.until = true, e.host.Now().Add(longest+stopSlack)
	e.due = e.until
	e.host.Log(controller.LevelInfo, "leaving: stopping the remaining instances")
	e.cells.invalidate()
}

// frozenHere returns the first frozen workload with a local instance. No peer takes over such an instance, and only an
// operator may stop it (SAFE-1).
func (e *evacuation) frozenHere() (key string, found bool) {
	for _, actual := range e.runner.actualSorted() {
		frozen := actual.State != runstate.Denied && e.views.isFrozen(actual.Key)
		if frozen && (!found || actual.Key < key) {
			key = actual.Key
			found = true
		}
	}
	return key, found
}

func (e *evacuation) frozenRefusal(key string) error {
	way := "Apply a specification that every host's version can decode"
	if view := e.views.workloads[key]; view != nil && view.conflicted() {
		way = "Run `" + cmdline.Format("colloid resolve %s", key) + "`"
	}
	return errors.New(key + " is frozen and runs here, so no other host can take it over\n  " + way +
		" first, or stop it with `colloid cells leave --force`.")
}

// stopSlack is added to the longest stop grace period to get the stop timeout.
const stopSlack = 5 * time.Second

// replicasNamed limits the replicas listed in one message.
const replicasNamed = 5

// leftText lists instances so that an operator can stop them manually.
func leftText(left []api.LeftInstance) string {
	var names []string
	for _, l := range left[:min(len(left), replicasNamed)] {
		name := fmt.Sprintf("%s/%d", l.Key, l.Slot)
		if l.PID != 0 {
			name += fmt.Sprintf(" (process %d)", l.PID)
		}
		names = append(names, name)
	}

	text := strings.Join(names, ", ")
	if more := len(left) - replicasNamed; more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}

	return text
}

// Remaining returns the local instances that may be running, according to runnerd's last report or, failing that, the
// published endpoints.
func (e *evacuation) Remaining() []api.LeftInstance {
	var list []api.LeftInstance
	for _, actual := range e.runner.actualSorted() {
		if actual.State != runstate.Denied && actual.State != runstate.Exited {
			list = append(list, api.LeftInstance{Key: actual.Key, Slot: int(actual.ID.Slot), PID: int(actual.PID)})
		}
	}

	if e.runner.listed || len(list) > 0 || !e.runner.isExpected() {
		return list
	}

	for _, view := range e.cells.get(e.self).sortedWorkloads() {
		for cell, instance := range view.instances() {
			if cell == e.self && instance.Exists() && instance.State != schema.EndpointExited {
				list = append(list, api.LeftInstance{Key: view.key, Slot: int(instance.Slot)})
			}
		}
	}

	return list
}

// stillServing returns the key of a serving local instance that has no replacement yet, or "".
func (e *evacuation) stillServing() string {
	for _, actual := range e.runner.actualSorted() {
		if e.supervisor.takesTraffic(&actual) {
			return actual.Key
		}
	}
	return ""
}
