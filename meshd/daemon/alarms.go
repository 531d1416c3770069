package daemon

import (
	"time"

	"colloid.net/ipc/api"
)

// faultAlarmDuration is how long an alarm remains after its fault was repaired.
const faultAlarmDuration = time.Hour

// directoryFault reports outside changes to the state directory.
func (d *Daemon) directoryFault(text, hint string, repaired bool) {
	d.showFault(api.AlarmStateDamaged, text, hint, repaired)
}

// socketFault reports that the control socket file was removed.
func (d *Daemon) socketFault(text, hint string, repaired bool) {
	d.showFault(api.AlarmStateSocketLost, text, hint, repaired)
}

func (d *Daemon) showFault(code api.AlarmCode, text, hint string, repaired bool) {
	d.log.Warn(text, "hint", hint)
	d.inbox.post(func() {
		if d.alarmTimers == nil {
			d.alarmTimers = make(map[api.AlarmCode]*time.Timer)
		}
		if timer := d.alarmTimers[code]; timer != nil {
			timer.Stop()
			d.alarmTimers[code] = nil
		}

		d.cell.RaiseAlarm(code.Critical(text, hint))
		if repaired {
			d.alarmTimers[code] = time.AfterFunc(faultAlarmDuration, func() {
				d.inbox.post(func() { d.cell.ClearAlarm(code) })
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
