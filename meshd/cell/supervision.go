package cell

import (
	"fmt"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
)

// crashLoopExits is the number of exits within the launcher's window that raises a crash loop alarm.
const crashLoopExits = 3

// ProgramNotice is the launcher's report of a daemon's unexpected exit.
type ProgramNotice struct {
	Program     string        // "meshd" or a helper; others are ignored
	Exits       int           // number of exits within Window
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
	if _, known := c.supervision.notices[notice.Program]; !known && len(c.supervision.notices) >= noticesMax {
		return
	}
	if c.supervision.notices == nil {
		c.supervision.notices = make(map[string]ProgramNotice)
		c.supervision.until = make(map[string]clock.Instant)
	}

	c.supervision.notices[notice.Program] = notice
	c.supervision.until[notice.Program] = now.Add(max(0, notice.Window-notice.Ago))
	c.processChanges()
}

// exitAlarms adds alarms for daemons that are crash looping or will not be restarted.
func (c *Cell) exitAlarms(helpers []api.HelperInfo, add func(api.Alarm)) {
	for _, program := range append([]api.HelperInfo{{Name: "meshd"}}, helpers...) {
		name := program.Name
		n, noticed := c.supervision.notices[name]
		switch {
		case !noticed:
		case n.Down && !program.Connected: // a connection shows that the notice is outdated
			add(api.AlarmDaemonMisconfigured.Critical(
				name+" cannot run with its configuration and will not be restarted: "+orSeeLog(n.Reason),
				"Fix the configuration, and restart Colloid on that host. Running workloads are not affected.").ForItem(name))
		case n.Exits >= crashLoopExits && !c.supervision.until[name].Reached(c.now):
			add(api.AlarmDaemonCrashing.Critical(
				fmt.Sprintf("%s exited %d times within %v and was restarted; last error: %s", name, n.Exits,
					n.Window.Round(time.Minute), orSeeLog(n.Reason)),
				"Fix the cause of that error. Colloid keeps restarting the daemon.").ForItem(name))
		}
	}
}

func orSeeLog(reason string) string {
	if reason == "" {
		return "no reason given"
	}
	return reason
}

// noticesMax bounds the number of programs with a notice.
const noticesMax = 16
