package client

import (
	"strings"
	"testing"

	"colloid.net/ipc/api"
)

func TestAProblemOfSeveralVolumesIsPrintedOnce(t *testing.T) {
	var status api.Status
	raise := func(volume string, alarm api.Alarm) {
		alarm.Volume = volume
		alarm.Text = "volume " + volume + ": " + alarm.Text
		status.Raise(alarm)
	}

	raise("a-0", api.AlarmVolumeSickDisk.Warning("an fsync takes 1s", "Check the disk."))
	status.Raise(api.AlarmCellDead.Warning("host2 is dead", "Start the host."))
	raise("b-0", api.AlarmVolumeSickDisk.Warning("an fsync takes 2s", "Check the disk."))
	raise("a-0", api.AlarmVolumeUnavailable.Critical("no majority", "Run `colloid volumes promote a-0`."))
	raise("c-0", api.AlarmVolumeUnavailable.Critical("no majority", "Run `colloid volumes rm c-0`."))
	raise("b-0", api.AlarmVolumeUnavailable.Critical("no majority", "Run `colloid volumes promote b-0`."))

	want := strings.Join([]string{
		"critical  volumes a-0, b-0: no majority [volume-unavailable]",
		"          Run `colloid volumes promote VOLUME`.",
		"critical  volume c-0: no majority [volume-unavailable]",
		"          Run `colloid volumes rm c-0`.",
		"warning   volume a-0: an fsync takes 1s [volume-sick-disk]",
		"warning   volume b-0: an fsync takes 2s [volume-sick-disk]",
		"          Check the disk.",
		"warning   host2 is dead [cell-dead]",
		"          Start the host.\n",
	}, "\n")

	var got strings.Builder
	PrintAlarms(&got, &status)
	if got.String() != want {
		t.Errorf("got:\n%swant:\n%s", &got, want)
	}
}

func TestConsequencesArePrintedBelowTheirCause(t *testing.T) {
	in := func(group string, isConsequence bool, alarm api.Alarm) api.Alarm {
		alarm.Group, alarm.Consequence = group, isConsequence
		return alarm
	}
	status := api.Status{Alarms: []api.Alarm{
		in("b", true, api.AlarmImageCopies.Warning("few copies", "Check the hosts.")),
		in("a", true, api.AlarmEdgeDown.Warning("the edge is down", "Start the edge.")),
		in("a", false, api.AlarmCellDead.Warning("host2 is dead", "Start the host.")),
		in("a", true, api.AlarmWorkloadUnavailable.Critical("web is down", "Unpin web.")),
	}}

	const want = `critical  host2 is dead [cell-dead]
          Start the host.
          - web is down [workload-unavailable]
            Unpin web.
          - the edge is down [edge-down]
warning   few copies [image-copies]
          Check the hosts.
`
	var got strings.Builder
	PrintAlarms(&got, &status)
	if got.String() != want {
		t.Errorf("got\n%swant\n%s", &got, want)
	}
}
