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

// isExpected reports whether runnerd should be running: it has connected before, the launcher starts it, or the
// restored state lists local instances.
func (r *runnerState) isExpected() bool {
	return r.known || r.launched || r.ranBefore
}

// unsupervised reports whether runnerd has been down or unresponsive for runnerdGrace, outside a planned restart.
func (r *runnerState) unsupervised() bool {
	if r.works() || !r.isExpected() || r.host.Now().Sub(r.away) < runnerdGrace {
		return false
	}
	// A planned restart does not excuse a runnerd that was reported as down before it.
	return r.marked || !r.member(r.self).Restarting
}

// silence returns the seconds for which a connected runnerd has been unresponsive, or 0.
func (r *reporter) silence() int64 {
	if !r.runner.silent {
		return 0
	}
	return max(1, int64(r.host.Now().Sub(r.runner.away)/time.Second))
}

// tickSupervision republishes the contact when the result of unsupervised changes.
func (r *runnerState) tickSupervision() {
	if now := r.unsupervised(); now != r.marked {
		r.marked = now
		r.host.Readvertise()
	}
}

// supervisionDeadline returns when unsupervised may become true without an event. It polls during a planned restart.
func (r *runnerState) supervisionDeadline() clock.Instant {
	if r.works() || r.marked || !r.isExpected() {
		return clock.Never
	}
	if r.member(r.self).Restarting {
		return r.host.Now().Add(time.Second)
	}
	return r.away.Add(runnerdGrace)
}

// advertise offers runnerd's runtimes and capacity. Until an expected runnerd connects, the previous offer stays, so
// that restarting meshd does not move the cell's instances.
func (r *runnerState) advertise(a *controller.Advertisement) {
	if r.known {
		a.Flags |= r.hello.Flags & runnerFlagsMask
		a.Capacity = &r.hello.Capacity
	} else if m, ok := r.host.Member(r.self); ok && r.isExpected() {
		a.Flags |= m.Contact.Flags & runnerFlagsMask
	}

	a.Flags |= schema.FlagEdits
	if r.marked {
		a.Flags |= schema.FlagUnsupervised
	}
	if r.isShuttingDown {
		a.Flags |= schema.FlagShuttingDown
	}
}

// unsupervisedAt reports whether a cell's instances are unsupervised.
func (r *runnerState) unsupervisedAt(id wire.CellID) bool {
	if id == r.self {
		return r.unsupervised()
	}
	m, ok := r.host.Member(id)
	return ok && m.Contact.Flags&schema.FlagUnsupervised != 0
}

// absenceAlarms adds an alarm for each cell whose runnerd is down.
func (r *reporter) absenceAlarms(add func(api.Alarm)) {
	away := r.host.Now().Sub(r.runner.away).Round(time.Second)
	switch {
	case r.runner.unsupervised() && r.runner.silent:
		add(api.AlarmDaemonDown.Critical(
			fmt.Sprintf("runnerd has not answered for %v, so this host cannot start, stop or monitor instances; %s",
				away, r.runsOn(r.self)),
			"Check that the host's disk responds. You can safely kill runnerd: Colloid restarts it, and the instances keep running.").
			ForItem("runnerd"))
	case r.runner.silent:
		add(api.AlarmDaemonDown.Warning(fmt.Sprintf("runnerd has not answered for %v", away),
			"If this alarm stays, read runnerd's log on that host.").ForItem("runnerd"))
	case r.runner.unsupervised():
		add(api.AlarmDaemonDown.Critical(
			fmt.Sprintf("runnerd has been down for %v, so this host cannot start, stop or monitor instances; %s",
				away, r.runsOn(r.self)),
			"Read runnerd's log on that host, fix the cause, and restart Colloid.").ForItem("runnerd"))
	case !r.runner.connected:
		add(api.AlarmDaemonDown.Warning(
			"runnerd is not connected, so instances keep running but cannot be started or stopped",
			"If this alarm stays, read runnerd's log on that host.").ForItem("runnerd"))
	}

	for m := range r.host.Members() {
		id, alive := m.ID, m.State == schema.Alive || m.State == schema.Suspect
		if id != r.self && alive && r.runner.unsupervisedAt(id) {
			add(api.AlarmDaemonDown.Critical(
				id.String()+" has lost its runnerd, so that host cannot start, stop or monitor instances; "+r.runsOn(id),
				"Read runnerd's log on that host, fix the cause, and restart Colloid.").ForItem("runnerd").ForCell(id).Everywhere())
		}
	}
}

func (r *reporter) runsOn(id wire.CellID) string {
	n := r.cells.get(id).instances
	if n == 1 {
		return "it last reported 1 instance"
	}
	return fmt.Sprintf("it last reported %d instances", n)
}
