package runnerd

import (
	"errors"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/runnerd/podnet"
)

func TestKillForFillingTheDiskIsAnAlarmOfItsWorkload(t *testing.T) {
	now := time.Now()
	fillers := diskFillers{"spread.web": now.Add(-time.Minute), "spread.old": now.Add(-time.Hour)}

	alarms := fillers.alarms(now)
	if len(alarms) != 1 || alarms[0].Code != api.AlarmWorkloadFillingDisk || !alarms[0].Concerns("spread.web") {
		t.Errorf("the alarms are %+v", alarms)
	}
}

func TestOnlyAPortThatIsAlreadyFreeIsPending(t *testing.T) {
	port := workload.Port{Host: 8080}
	for cause, want := range map[error]api.AlarmCode{
		podnet.ErrRecentlyUsed:                api.AlarmPortPending,
		errors.New("another program uses it"): api.AlarmPortUnpublished,
	} {
		var network networkState
		network.updateAlarms(nil, []podnet.SkippedPort{{Port: port, Workload: "spread.web", Cause: cause}})

		if got := network.alarms[0]; got.Code != want || got.Item != port.HostString() || !got.Concerns("spread.web") {
			t.Errorf("%v: got %+v, want %s", cause, got, want)
		}
	}
}
