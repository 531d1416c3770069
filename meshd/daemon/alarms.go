package daemon

import (
	"time"

	"colloid.net/meshd/cell"
)

// faultAlarmDuration is how long an alarm remains after its fault was repaired.
const faultAlarmDuration = time.Hour

// directoryFault reports outside changes to the state directory.
func (d *Daemon) directoryFault(text, hint string, repaired bool) {
	d.showFault(cell.AlarmDirectory, text, hint, repaired)
}

// socketFault reports that the control socket file was removed.
func (d *Daemon) socketFault(text, hint string, repaired bool) {
	d.showFault(cell.AlarmSocket, text, hint, repaired)
}

func (d *Daemon) showFault(name, text, hint string, repaired bool) {
	d.log.Warn(text, "hint", hint)
	d.inbox.post(func() {
		if d.alarmTimers == nil {
			d.alarmTimers = make(map[string]*time.Timer)
		}
		if timer := d.alarmTimers[name]; timer != nil {
			timer.Stop()
			d.alarmTimers[name] = nil
		}

		d.cell.HostAlarm(name, "critical", text, hint)
		if repaired {
			d.alarmTimers[name] = time.AfterFunc(faultAlarmDuration, func() {
				d.inbox.post(func() { d.cell.HostAlarm(name, "", "", "") })
			})
		}
	})
}

// saveState requests a snapshot to replace a lost one.
func (d *Daemon) saveState() {
	d.inbox.post(func() {
		d.cell.SaveState(d.reactor.Now())
		d.cell.Do(d.reactor.Now(), d.assembly.Bodies.Rewrite)
	})
}
