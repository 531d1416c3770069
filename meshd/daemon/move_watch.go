package daemon

import (
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/idle"
	"colloid.net/internal/movejournal"
	"colloid.net/ipc/api"
)

// moveUnattendedAfter is how long the journal of moves may be without a sign of a command before an alarm is raised.
const moveUnattendedAfter = 3 * movejournal.Heartbeat

// watchMoves raises an alarm while this host has released a project from Docker, and no command takes the move's last steps.
// No spec shows that state, because those steps change only the host.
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
	maps.DeleteFunc(entries, func(_ string, entry movejournal.Entry) bool { return !entry.Released })
	if len(entries) == 0 {
		return api.Alarm{}
	}

	names := slices.Sorted(maps.Keys(entries))
	return api.AlarmMoveInterrupted.Critical(
		"the move of "+strings.Join(names, ", ")+" from Docker is unfinished, so directories on this host may have old data",
		"Repeat the move's `colloid up` on this host, in "+entries[names[0]].Directory+".")
}
