package provision

import (
	"strings"
	"testing"

	"colloid.net/ipc/api"
)

func TestUpgradeWaitsForRedundancy(t *testing.T) {
	status := func(serving int, volume string) *api.Status {
		return &api.Status{
			Cell:      api.CellSelf{State: "active"},
			Workloads: []api.WorkloadStatus{{Key: "stateful.db", Replicas: 3, Serving: serving}},
			Volumes:   []api.VolumeStatus{{Name: "db-0", Workloads: []string{"stateful.db"}, State: api.VolumeState(volume)}},
		}
	}

	for name, c := range map[string]struct {
		now, before *api.Status
		force, pass bool
	}{
		"whole":                       {now: status(3, "ok"), pass: true},
		"repeated after the damage":   {now: status(2, "ok"), before: status(2, "ok")},
		"degraded volume":             {now: status(3, "degraded")},
		"forced, and no worse":        {now: status(2, "degraded"), before: status(2, "degraded"), force: true, pass: true},
		"forced, with a lost replica": {now: status(1, "ok"), before: status(2, "ok"), force: true},
		"forced, with a worse volume": {now: status(3, "degraded"), before: status(3, "ok"), force: true},
	} {
		if err := (&upgrade{force: c.force}).checkHealth(c.now, c.before); (err == nil) != c.pass {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

func TestOrderOfVersions(t *testing.T) {
	ordered := []string{"0.9.9", "0.10.0~rc2", "0.10.0~rc10", "0.10.0", "v0.10.1", "1.0.0+3"}
	for i, version := range ordered {
		for j, other := range ordered {
			if isOlder(version, other) != (i < j) {
				t.Errorf("is %s older than %s: %t", version, other, i >= j)
			}
		}
		for _, other := range []string{"devel", "86acc7cb", "0.0.0+86acc7cb"} {
			if isOlder(version, other) || isOlder(other, version) {
				t.Errorf("%s and %s have an order", other, version)
			}
		}
	}
}

func TestUpgradeGivesTheRemedyOfTheAlarmThatStopsIt(t *testing.T) {
	alarm := api.Alarm{Severity: api.Critical, Text: "a failover lost writes", Hint: "Acknowledge the loss."}
	status := &api.Status{Cell: api.CellSelf{State: "active"}, Alarms: []api.Alarm{alarm}}
	if err := new(upgrade).checkHealth(status, nil); err == nil || !strings.Contains(err.Error(), alarm.Hint) {
		t.Errorf("got %v", err)
	}
}
