package runnerd

import (
	"path/filepath"
	"time"

	"colloid.net/internal/policyfile/applied"
	"colloid.net/ipc/api"
)

const driftInterval = 5 * time.Second

// driftWatch compares the host's policy files with the cluster file. Only root can read them all, and meshd learns just
// the names of those that differ.
type driftWatch struct {
	checked time.Time
	alarms  []api.Alarm
}

// refresh reports whether the alarms have changed. directory is runnerd's state directory.
func (w *driftWatch) refresh(directory string) bool {
	if time.Since(w.checked) < driftInterval {
		return false
	}

	before := w.alarms
	w.checked, w.alarms = time.Now(), nil
	for _, path := range applied.Drifted(filepath.Dir(directory)) {
		w.alarms = append(w.alarms, api.AlarmPolicyDrift.Warning(path+" differs from the cluster file",
			"To overwrite the host's file, run `colloid cluster apply`. "+
				"To keep the edit, run `colloid cluster pull` first.").ForItem(filepath.Base(path)))
	}
	return !sameAlarms(before, w.alarms)
}
