package daemon

import (
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/idle"
	"colloid.net/internal/movejournal"
	"colloid.net/ipc/api"
)

// moveUnattendedAfter is how long the journal of moves may be without a sign of a command before an alarm is raised.
const moveUnattendedAfter = 3 * movejournal.Heartbeat

// watchMoves raises an alarm while a move from Docker on this host is in its first or its last steps, and no command takes them.
// No spec shows those states, because those steps change only the host.
func (d *Daemon) watchMoves() {
	if d.options.TrustPolicy == "" {
		return
	}

	path := filepath.Join(filepath.Dir(d.options.TrustPolicy), movejournal.Name)
	var shown api.Alarm
	for {
		if alarm := moveAlarm(path, time.Now()); alarm.Text != shown.Text {
			shown = alarm
			d.inbox.post(func() {
				d.cell.ClearAlarm(api.AlarmMoveInterrupted)
				if alarm.Text != "" {
					d.cell.RaiseAlarm(alarm)
				}
			})
		}

		// The alarm must end soon after the move.
		interval := movejournal.Heartbeat
		if shown.Text != "" {
			interval = time.Second
		}

		select {
		case <-d.stopped:
			return
		case <-idle.Next(interval):
		}
	}
}

// moveAlarm returns the alarm for a journal, or one without a text.
func moveAlarm(path string, now time.Time) api.Alarm {
	info, err := os.Stat(path)
	if err != nil || now.Sub(info.ModTime()).Abs() < moveUnattendedAfter {
		return api.Alarm{}
	}

	var entries map[string]movejournal.Entry
	text, _ := os.ReadFile(path)       // the move may have just ended
	_ = json.Unmarshal(text, &entries) // `colloid up` reports a damaged journal

	// The projects that are still held have an alarm of their own.
	var released, preparing []string
	for _, name := range slices.Sorted(maps.Keys(entries)) {
		if entries[name].Released {
			released = append(released, name)
		} else if entries[name].IsPreparing {
			preparing = append(preparing, name)
		}
	}

	switch {
	case len(released) > 0:
		return api.AlarmMoveInterrupted.Critical(
			"the move of "+strings.Join(released, ", ")+" from Docker is unfinished, so directories on this host may have old data",
			"Repeat the move's `colloid up` on this host, in "+entries[released[0]].Directory+".")
	case len(preparing) > 0:
		return api.AlarmMoveInterrupted.Warning(
			"the move of "+strings.Join(preparing, ", ")+" from Docker is unfinished; it has stopped nothing, but may have opened ports",
			"On this host, repeat `colloid up` in "+entries[preparing[0]].Directory+", or run `"+cmdline.Format("colloid moved abandon %s", preparing[0])+"`.")
	}
	return api.Alarm{}
}
