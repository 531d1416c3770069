package health

import (
	"slices"
	"strings"
	"testing"

	"colloid.net/ipc/api"
)

func TestAlarmsAreGroupedBelowTheirCause(t *testing.T) {
	healthy := api.VolumeReplica{Cell: "c", Member: true, Reachable: true, HasData: true}
	status := api.Status{Volumes: []api.VolumeStatus{
		{Name: "db", Replicas: []api.VolumeReplica{healthy, {Cell: "a", Member: true}}},
		{Name: "files", Replicas: []api.VolumeReplica{healthy, {Cell: "b", Member: true, Damaged: true}}},
	}}

	dead, full := api.Alarm{Code: api.AlarmCellDead, Cell: "a"}, api.Alarm{Code: api.AlarmDiskFull, Cell: "b"}
	hung := api.Alarm{Code: api.AlarmStateUnwritable, Cell: "d"}
	tests := []struct {
		alarm api.Alarm
		group string
	}{
		{dead, dead.ID()},
		{api.Alarm{Code: api.AlarmEdgeDown, Cell: "a"}, dead.ID()},
		{api.Alarm{Code: api.AlarmVolumeDegraded, Volume: "db"}, dead.ID()},
		{api.Alarm{Code: api.AlarmImageCopies, Severity: api.Warning}, dead.ID()},

		{full, full.ID()},
		{api.Alarm{Code: api.AlarmVolumeFull, Volume: "db"}, full.ID()},
		{api.Alarm{Code: api.AlarmVolumeCannotGrow, Volume: "db", Cell: "b"}, full.ID()},
		{api.Alarm{Code: api.AlarmVolumeReplicaFailing, Volume: "db", Cell: "b"}, full.ID()},

		{hung, hung.ID()},
		{api.Alarm{Code: api.AlarmVolumeReplicaFailing, Volume: "db", Cell: "d"}, hung.ID()},

		{api.Alarm{Code: api.AlarmEdgeDown, Cell: "c"}, ""},
		{api.Alarm{Code: api.AlarmVolumeFull, Volume: "files"}, ""},
		{api.Alarm{Code: api.AlarmImageCopies, Severity: api.Critical}, ""},
		{api.Alarm{Code: api.AlarmVolumeReplicaFailing, Volume: "files", Cell: "b"}, ""},
	}
	for _, test := range tests {
		status.Raise(test.alarm.Everywhere())
	}

	locate(&status, "c")
	group(status.Alarms)
	for i, got := range status.Alarms {
		want := tests[i].group
		if got.Group != want || got.Consequence != (want != "" && want != got.ID()) {
			t.Errorf("got %+v, want the group %q", got, want)
		}
	}
}

func TestAlarmsAboutLossDamageOrTrustAreNeverGrouped(t *testing.T) {
	for _, rule := range causations {
		for _, code := range append([]api.AlarmCode{rule.cause}, rule.consequences...) {
			for word := range strings.FieldsSeq("lost damaged differ conflict checksum trust revoked unsigned") {
				if strings.Contains(string(code), word) {
					t.Errorf("%s is grouped", code)
				}
			}
		}
	}
}

// A code is a consequence only in the rules before those in which it is a cause, so rootOf ends.
func TestCausationsHaveNoCycle(t *testing.T) {
	for i, rule := range causations {
		if slices.ContainsFunc(causations[i:], func(later causation) bool { return slices.Contains(later.consequences, rule.cause) }) {
			t.Errorf("%s is a consequence after it has been a cause", rule.cause)
		}
	}
}
