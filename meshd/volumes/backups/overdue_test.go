package backups

import (
	"testing"
	"time"

	"colloid.net/ipc/api"
)

func TestAFailingHostThatKnowsNoBackupHidesNoDeadline(t *testing.T) {
	now := time.Unix(1e9, 0)
	late := api.BackupHost{Destination: "/b", Problem: "denied", Last: now.Add(-time.Hour), Overdue: now.Add(-time.Minute)}
	starting := api.BackupHost{Destination: "/b", Overdue: now.Add(time.Hour)}
	failing := starting
	failing.Problem = "denied"

	for name, test := range map[string]struct {
		hosts  []api.BackupHost
		alarms int
	}{
		"the failing host comes first":     {[]api.BackupHost{failing, late}, 1},
		"the failing host comes last":      {[]api.BackupHost{late, failing}, 1},
		"no host knows a backup":           {[]api.BackupHost{failing}, 0},
		"a host works on the first backup": {[]api.BackupHost{late, starting}, 0},
	} {
		if alarms := overdueAlarms(test.hosts, now); len(alarms) != test.alarms {
			t.Errorf("%s: got %v, want %d alarms", name, alarms, test.alarms)
		}
	}
}
