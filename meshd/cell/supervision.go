package cell

import (
	"fmt"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
)

// endsShown is from how many ends within the launcher's window on status speaks of a program that keeps ending.
const endsShown = 3

// ProgramNotice is what the launcher saw of a program of this cell that ended without being told to.
type ProgramNotice struct {
	Program     string        // "meshd" or a helper; others are ignored
	Exits       int           // within Window
	Window, Ago time.Duration // Ago is since the last end
	Reason      string        // of the last one, a line
	Down        bool          // nobody starts it again
}

// supervision is what this cell knows of the ends of its own programs, at most two.
type supervision struct {
	notices map[string]ProgramNotice
	until   map[string]clock.Instant // a notice is shown
}

// ProgramEnded takes a notice of the launcher; it replaces the earlier one about the program.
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
	c.drain()
}

// endAlarms speaks of programs that keep ending, and of one that nobody starts any more.
func (c *Cell) endAlarms(helpers []api.HelperInfo, add func(severity, text, hint string)) {
	for _, program := range append([]api.HelperInfo{{Name: "meshd"}}, helpers...) {
		name := program.Name
		n, noticed := c.supervision.notices[name]
		switch {
		case !noticed:
		case n.Down && !program.Connected:
			add("critical", name+" cannot run with its configuration and is not started again: "+orSeeLog(n.Reason),
				"put right what it names, then start colloid again; instances run on meanwhile")
		case n.Exits >= endsShown && !c.supervision.until[name].Reached(c.now):
			add("critical", fmt.Sprintf("%s ended %d times within %v and was started again, the last time: %s", name, n.Exits,
				n.Window.Round(time.Minute), orSeeLog(n.Reason)), "the launcher's output has all that it said")
		}
	}
}

func orSeeLog(reason string) string {
	if reason == "" {
		return "it did not say why"
	}
	return reason
}

// noticesMax bounds the number of programs with a notice.
const noticesMax = 16
