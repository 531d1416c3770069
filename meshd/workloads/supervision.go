package workloads

import (
	"fmt"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// runnerdGrace is how long runnerd may be down before its instances count as unsupervised. It covers the launcher's
// maximum backoff of 10 s and the instance listing.
const runnerdGrace = 20 * time.Second

// runnerExpected reports whether runnerd should be running: it has connected before, the launcher starts it, or the
// restored state lists local instances.
func (o *Orchestrator) runnerExpected() bool {
	return o.runner.known || o.config.RunnerExpected || o.runner.ranBefore
}

// unsupervised reports whether runnerd has been down or unresponsive for runnerdGrace, outside a planned restart.
func (o *Orchestrator) unsupervised() bool {
	if o.runner.works() || !o.runnerExpected() || o.host.Now().Sub(o.runner.away) < runnerdGrace {
		return false
	}
	// A planned restart does not excuse a runnerd that was reported as down before it.
	return o.runner.marked || !o.member(o.self).Restarting
}

// silence returns the seconds for which a connected runnerd has been unresponsive, or 0.
func (r *reporter) silence() int64 {
	if !r.o.runner.silent {
		return 0
	}
	return max(1, int64(r.o.host.Now().Sub(r.o.runner.away)/time.Second))
}

// tickSupervision republishes the contact when the result of unsupervised changes.
func (o *Orchestrator) tickSupervision() {
	if now := o.unsupervised(); now != o.runner.marked {
		o.runner.marked = now
		o.host.Readvertise()
	}
}

// supervisionDeadline returns when unsupervised may become true without an event. It polls during a planned restart.
func (o *Orchestrator) supervisionDeadline() clock.Instant {
	if o.runner.works() || o.runner.marked || !o.runnerExpected() {
		return clock.Never
	}
	if o.member(o.self).Restarting {
		return o.host.Now().Add(time.Second)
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
		a.Flags |= schema.FlagUnsupervised
	}
}

// unsupervisedAt reports whether a cell's instances are unsupervised.
func (o *Orchestrator) unsupervisedAt(id wire.CellID) bool {
	if id == o.self {
		return o.unsupervised()
	}
	m, ok := o.host.Member(id)
	return ok && m.Contact.Flags&schema.FlagUnsupervised != 0
}

// absenceAlarms adds an alarm for each cell whose runnerd is down.
func (r *reporter) absenceAlarms(add func(api.Alarm)) {
	away := r.o.host.Now().Sub(r.o.runner.away).Round(time.Second)
	switch {
	case r.o.unsupervised() && r.o.runner.silent:
		add(api.AlarmDaemonDown.Critical(
			fmt.Sprintf("runnerd has not answered for %v: this cell cannot start, stop or monitor instances; %s",
				away, r.runsOn(r.o.self)),
			"check the process and the disk; if you kill runnerd, it is restarted and instances keep running").
			ForItem("runnerd"))
	case r.o.runner.silent:
		add(api.AlarmDaemonDown.Warning(fmt.Sprintf("runnerd has not answered for %v", away),
			"").ForItem("runnerd"))
	case r.o.unsupervised():
		add(api.AlarmDaemonDown.Critical(
			fmt.Sprintf("runnerd has been down for %v: this cell cannot start, stop or monitor instances; %s",
				away, r.runsOn(r.o.self)),
			"see the launcher's output for the cause, fix it, then restart colloid").ForItem("runnerd"))
	case !r.o.runner.connected:
		add(api.AlarmDaemonDown.Warning(
			"runnerd is not connected: instances keep running but cannot be started or stopped",
			"").ForItem("runnerd"))
	}

	for m := range r.o.host.Members() {
		id, alive := m.ID, m.State == schema.Alive || m.State == schema.Suspect
		if id != r.o.self && alive && r.o.unsupervisedAt(id) {
			add(api.AlarmDaemonDown.Critical(
				"cell "+id.String()+" has lost its runnerd: it cannot start, stop or monitor instances; "+r.runsOn(id),
				"run `colloid status` on that machine").ForItem("runnerd").ForCell(id).Everywhere())
		}
	}
}

func (r *reporter) runsOn(id wire.CellID) string {
	n := r.o.cell(id).instances
	if n == 1 {
		return "1 instance at the last report"
	}
	return fmt.Sprintf("%d instances at the last report", n)
}

// unsupervisedReason returns a reason naming the first unsupervised instance's cell, or "".
func unsupervisedReason(instances []api.InstanceInfo) string {
	for _, instance := range instances {
		if instance.State == api.InstanceUnsupervised {
			return "unknown because cell " + instance.Cell + " has lost its runnerd; its instances are probably still running"
		}
	}
	return ""
}
