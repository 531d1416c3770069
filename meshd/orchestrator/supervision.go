package orchestrator

import (
	"fmt"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/state"
	"colloid.net/meshd/wire"
)

// runnerdGrace is how long runnerd may be away before its absence counts: the launcher's longest pause before a start
// is 10 s, and then it has its instances to list.
const runnerdGrace = 20 * time.Second

// runnerExpected reports whether there should be a runnerd: there was one, the launcher starts one, or an earlier life of
// this cell has said that instances are here.
func (o *Orchestrator) runnerExpected() bool {
	return o.runner.known || o.config.RunnerExpected || o.runner.ranBefore
}

// unsupervised reports whether runnerd is away or hangs for longer than a restart takes, so that nobody looks after what runs
// on this host.
func (o *Orchestrator) unsupervised() bool {
	return !o.runner.works() && o.runnerExpected() && o.host.Now().Sub(o.runner.away) >= runnerdGrace
}

// silence is for how many seconds a connected runnerd has not answered, 0 = it does.
func (r *reporter) silence() int64 {
	if !r.o.runner.silent {
		return 0
	}
	return max(1, int64(r.o.host.Now().Sub(r.o.runner.away)/time.Second))
}

// tickSupervision tells the others when that changes.
func (o *Orchestrator) tickSupervision() {
	if now := o.unsupervised(); now != o.runner.marked {
		o.runner.marked = now
		o.host.Readvertise()
	}
}

func (o *Orchestrator) supervisionDeadline() clock.Instant {
	if o.runner.works() || o.runner.marked || !o.runnerExpected() {
		return clock.Never
	}
	return o.runner.away.Add(runnerdGrace)
}

// advertise offers runnerd's runtimes and capacity. Until an expected runnerd connects, the previous offer stays, so
// that restarting meshd does not move the cell's instances.
func (o *Orchestrator) advertise(a *controller.Advertisement) {
	if o.runner.known {
		a.Flags |= o.runner.hello.Flags & runnerFlagsMask
		a.Capacity = &o.runner.hello.Capacity
	} else if m, ok := o.host.Member(o.self); ok && o.runnerExpected() {
		a.Flags |= m.Contact.Flags & runnerFlagsMask
	}
	if o.runner.marked {
		a.Flags |= state.FlagUnsupervised
	}
}

// unsupervisedAt reports whether nobody looks after the instances of a cell.
func (o *Orchestrator) unsupervisedAt(id wire.CellID) bool {
	if id == o.self {
		return o.unsupervised()
	}
	m, ok := o.host.Member(id)
	return ok && m.Contact.Flags&state.FlagUnsupervised != 0
}

// absenceAlarms speaks of a runnerd that is not there, of this cell or of another.
func (r *reporter) absenceAlarms(add func(severity, text, hint string)) {
	away := r.o.host.Now().Sub(r.o.runner.away).Round(time.Second)
	switch {
	case r.o.unsupervised() && r.o.runner.silent:
		add("critical", fmt.Sprintf("runnerd has not answered for %v: nothing is started, stopped or watched here; %s",
			away, r.runsOn(r.o.self)), "look at its process and the disk; ending it lets the launcher start another, instances run on")
	case r.o.runner.silent:
		add("warning", fmt.Sprintf("runnerd has not answered for %v", away), "")
	case r.o.unsupervised():
		add("critical", fmt.Sprintf("runnerd has been gone for %v: nothing is started, stopped or watched here; %s",
			away, r.runsOn(r.o.self)),
			"the launcher's output says why it does not come back; when that is repaired, start colloid again")
	case !r.o.runner.connected:
		add("warning", "runnerd is not connected: this cell runs workloads but starts and stops none", "")
	}
	for m := range r.o.host.Members() {
		id, alive := m.ID, m.State == state.Alive || m.State == state.Suspect
		if id != r.o.self && alive && r.o.unsupervisedAt(id) {
			add("critical", "cell "+id.String()+" has lost its runnerd: nothing is started, stopped or watched there; "+r.runsOn(id),
				"look at `colloid status` on that machine")
		}
	}
}

func (r *reporter) runsOn(id wire.CellID) string {
	n := 0
	for at, endpoint := range r.o.views.endpoints {
		if at.cell == id {
			n += len(endpoint.Instances)
		}
	}
	if n == 1 {
		return "1 instance was there last"
	}
	return fmt.Sprintf("%d instances were there last", n)
}

// stateUnsupervised is the state of an instance of which nobody knows whether it still runs, and of a workload that
// lacks nothing but such news.
const stateUnsupervised = "unsupervised"

// unsupervisedReason names the cell of the first such instance, "" if there is none.
func unsupervisedReason(instances []api.InstanceInfo) string {
	for _, instance := range instances {
		if instance.State == stateUnsupervised {
			return "not known, since cell " + instance.Cell + " has lost its runnerd; what ran there probably runs on"
		}
	}
	return ""
}
