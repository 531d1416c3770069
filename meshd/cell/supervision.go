package cell

import (
	"fmt"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/state"
	"colloid.net/meshd/wire"
)

// runnerdGrace is how long runnerd may be down before its instances count as unsupervised. It covers the launcher's
// maximum backoff of 10 s and the instance listing.
const runnerdGrace = 20 * time.Second

// crashLoopExits is the number of exits within the launcher's window that raises a crash loop alarm.
const crashLoopExits = 3

// ProgramNotice is the launcher's report of a daemon's unexpected exit.
type ProgramNotice struct {
	Program     string        // "meshd" or "runnerd"; others are ignored
	Ends        int           // number of exits within Window
	Window, Ago time.Duration // Ago is the time since the last exit
	Reason      string        // one-line reason for the last exit
	Down        bool          // the daemon will not be restarted
}

// supervision holds the latest exit notice for each daemon.
type supervision struct {
	notices map[string]ProgramNotice
	until   map[string]clock.Instant // when each notice expires
}

// ProgramEnded records a launcher notice, replacing the previous one for that daemon.
func (c *Cell) ProgramEnded(now clock.Instant, notice ProgramNotice) {
	c.now = now
	if notice.Program != "meshd" && notice.Program != "runnerd" {
		return
	}
	if c.supervision.notices == nil {
		c.supervision.notices = make(map[string]ProgramNotice)
		c.supervision.until = make(map[string]clock.Instant)
	}
	c.supervision.notices[notice.Program] = notice
	c.supervision.until[notice.Program] = now.Add(max(0, notice.Window-notice.Ago))
	c.drain()
}

// exitAlarms adds alarms for daemons that are crash looping or will not be restarted.
func (c *Cell) exitAlarms(add func(severity, text, hint string)) {
	for _, name := range [...]string{"meshd", "runnerd"} {
		n, noticed := c.supervision.notices[name]
		switch {
		case !noticed:
		case n.Down && !c.runner.connected:
			add("critical", name+" cannot run with its configuration and will not be restarted: "+orSeeLog(n.Reason),
				"fix the configuration, then restart colloid; instances keep running meanwhile")
		case n.Ends >= crashLoopExits && !c.supervision.until[name].Reached(c.now):
			add("critical", fmt.Sprintf("%s exited %d times within %v and was restarted; last error: %s", name, n.Ends,
				n.Window.Round(time.Minute), orSeeLog(n.Reason)), "see the launcher's output for details")
		}
	}
}

func orSeeLog(reason string) string {
	if reason == "" {
		return "no reason given"
	}
	return reason
}

// runnerExpected reports whether runnerd should be running: it has connected before, the launcher starts it, or the
// restored state lists local instances.
func (c *Cell) runnerExpected() bool {
	return c.runner.known || c.config.RunnerExpected || c.runner.ranBefore
}

// ranBefore reports whether this cell's endpoints list instances. Only runnerd can confirm that they are gone.
func (c *Cell) ranBefore() bool {
	for id, endpoint := range c.views.endpoints {
		if id.cell == c.config.Self && len(endpoint.Instances) > 0 {
			return true
		}
	}
	return false
}

// unsupervised reports whether runnerd has been down or unresponsive for runnerdGrace.
func (c *Cell) unsupervised() bool {
	return !c.runner.works() && c.runnerExpected() && c.now.Sub(c.runner.away) >= runnerdGrace
}

// silence returns the seconds for which a connected runnerd has been unresponsive, or 0.
func (c *Cell) silence() int64 {
	if !c.runner.silent {
		return 0
	}
	return max(1, int64(c.now.Sub(c.runner.away)/time.Second))
}

// tickSupervision republishes the contact when the result of unsupervised changes.
func (c *Cell) tickSupervision() {
	if now := c.unsupervised(); now != c.runner.marked {
		c.runner.marked = now
		c.schedule.republish = true
	}
}

func (c *Cell) supervisionDeadline() clock.Instant {
	if c.runner.works() || c.runner.marked || !c.runnerExpected() {
		return clock.Never
	}
	return c.runner.away.Add(runnerdGrace)
}

// runnerFlags returns the contact flags that come from runnerd. The previous flags are kept until runnerd connects, so
// that a restart does not move workloads away.
func (c *Cell) runnerFlags() uint32 {
	flags := c.runner.flags(c.store.Degraded())
	if view := c.views.cells[c.config.Self]; !c.runner.known && c.runnerExpected() && view != nil && view.hasContact {
		flags |= view.contact.Flags & runnerFlagsMask
	}
	if c.runner.marked {
		flags |= state.FlagUnsupervised
	}
	return flags
}

// unsupervisedAt reports whether a cell's instances are unsupervised.
func (c *Cell) unsupervisedAt(id wire.CellID) bool {
	if id == c.config.Self {
		return c.unsupervised()
	}
	view := c.views.cells[id]
	return view != nil && view.hasContact && view.contact.Flags&state.FlagUnsupervised != 0
}

// absenceAlarms adds an alarm for each cell whose runnerd is down.
func (c *Cell) absenceAlarms(add func(severity, text, hint string)) {
	away := c.now.Sub(c.runner.away).Round(time.Second)
	switch {
	case c.unsupervised() && c.runner.silent:
		add("critical", fmt.Sprintf("runnerd has not answered for %v: nothing is started, stopped or watched here; %s",
			away, c.runsOn(c.config.Self)), "check the process and the disk; if you kill runnerd, it is restarted and instances keep running")
	case c.runner.silent:
		add("warning", fmt.Sprintf("runnerd has not answered for %v", away), "")
	case c.unsupervised():
		add("critical", fmt.Sprintf("runnerd has been gone for %v: nothing is started, stopped or watched here; %s",
			away, c.runsOn(c.config.Self)),
			"see the launcher's output for the cause, fix it, then restart colloid")
	case !c.runner.connected:
		add("warning", "runnerd is not connected: instances keep running but cannot be started or stopped", "")
	}
	for _, id := range c.cellIDs() {
		view := c.views.cells[id]
		alive := view.hasStatus && (view.status.Life == state.Alive || view.status.Life == state.Suspect)
		if id != c.config.Self && alive && c.unsupervisedAt(id) {
			add("critical", "cell "+id.String()+" has lost its runnerd: nothing is started, stopped or watched there; "+c.runsOn(id),
				"run `colloid status` on that machine")
		}
	}
}

func (c *Cell) runsOn(id wire.CellID) string {
	n := 0
	for at, endpoint := range c.views.endpoints {
		if at.cell == id {
			n += len(endpoint.Instances)
		}
	}
	if n == 1 {
		return "1 instance at the last report"
	}
	return fmt.Sprintf("%d instances at the last report", n)
}

// stateUnsupervised is the state of an instance whose runnerd is down, and of an otherwise healthy workload with such
// an instance.
const stateUnsupervised = "unsupervised"

// unsupervisedReason returns a reason naming the first unsupervised instance's cell, or "".
func unsupervisedReason(instances []api.InstanceInfo) string {
	for _, instance := range instances {
		if instance.State == stateUnsupervised {
			return "unknown because cell " + instance.Cell + " has lost its runnerd; its instances are probably still running"
		}
	}
	return ""
}
