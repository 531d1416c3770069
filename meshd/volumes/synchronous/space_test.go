package synchronous

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/ipc/api"
	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/mesh/wire"
)

func TestTheOwnersFileSystemRaisesAlarms(t *testing.T) {
	for _, test := range []struct {
		owner *blockpb.Status
		alarm api.AlarmCode
		state api.VolumeState
	}{
		{&blockpb.Status{BlocksPercent: 90}, api.AlarmVolumeFull, api.VolumeOK},
		{&blockpb.Status{BlocksPercent: 2, InodesPercent: 90}, api.AlarmVolumeFull, api.VolumeOK},
		{&blockpb.Status{ShortCell: 2}, api.AlarmVolumeCannotGrow, api.VolumeOK},
		{&blockpb.Status{Starved: true}, api.AlarmVolumeDegraded, api.VolumeDegraded},
		{&blockpb.Status{FileSystem: blockpb.FileSystem_FILE_SYSTEM_ERRORS}, api.AlarmVolumeDamaged, api.VolumeDamaged},
	} {
		c := newCell(t, 3)
		c.settle(1)
		owner := c.status(1, 1, 1, 2, 3)
		proto.Merge(owner, test.owner)
		c.c.HelperStatus(owner)
		c.wait(time.Second)

		var status api.Status
		c.c.Status(&status)
		if !status.HasAlarm(test.alarm) || status.Volumes[0].State != test.state {
			t.Errorf("%v: the volume is %s, with the alarms %v", test.owner, status.Volumes[0].State, status.Alarms)
		}
	}
}

func TestAGrownClusterSuggestsSynchronousVolumes(t *testing.T) {
	for settings, want := range map[string]bool{"": true, "; replication snapshot": false, " every=5s": true} {
		c := newCell(t, 2)
		c.snapshots.HasVolumes = true
		c.spec = specOf(t, "volume data /data"+settings)
		c.wait(2 * time.Second)

		var status api.Status
		c.c.Status(&status)
		if status.HasAlarm(api.AlarmVolumeCouldBeSync) != want {
			t.Errorf("%q: suggested is %t", settings, !want)
		}
	}
}

func TestOnlyAMountedVolumeIsAskedToDeleteFiles(t *testing.T) {
	for _, isMounted := range []bool{true, false} {
		c := newCell(t, 3)
		c.settle(1)
		owner := c.status(1, 1, 1, 2, 3)
		owner.ShortCell, owner.Serving = 1, isMounted
		c.c.HelperStatus(owner)
		c.wait(time.Second)

		alarm := c.alarm(api.AlarmVolumeCannotGrow)
		if strings.Contains(alarm.Text, "cannot be mounted") == isMounted {
			t.Errorf("mounted: %t, but the alarm says %q", isMounted, alarm.Text)
		}

		hint := alarm.Hint
		if strings.Contains(hint, "Deleting files in a volume helps") != isMounted {
			t.Errorf("mounted: %t, but the hint is %q", isMounted, hint)
		}
	}
}

func TestStatusSaysHowMuchToFreeOnEachHost(t *testing.T) {
	c := newCell(t, 3)
	c.settle(1)
	c.setRoom(1, 5000)
	c.Publish(keyOf(hostName, "sync", 2), encode(&blockpb.Host{Port: 1, RoomMib: new(uint32(0)), DeficitMib: 1472}))
	c.setRoom(3, 96)

	owner := c.status(1, 1, 1, 2, 3)
	owner.ShortCell = 3
	owner.Problem = "writes wait for disk space"
	c.c.HelperStatus(owner)
	c.wait(time.Second)

	want := fmt.Sprintf("Free 1700 MiB on %v, 34 MiB on %v.", wire.CellID(2), wire.CellID(3))
	if hint := c.alarm(api.AlarmVolumeCannotGrow).Hint; !strings.HasPrefix(hint, want) {
		t.Errorf("the hint is %q, want %q", hint, want)
	}

	// The owner reports the problem, but its own disk is not the full one.
	if hint := c.alarm(api.AlarmVolumeReplicaFailing).Hint; !strings.Contains(hint, wire.CellID(3).String()) {
		t.Errorf("the hint %q does not name the full host", hint)
	}
}

func TestAlarmsNameTheSnapshotsConcerned(t *testing.T) {
	const id, name = 0x3f9a1c0b72de0001, "3f9a1c0b72de"
	for _, test := range []struct {
		history  *blockpb.History
		alarm    api.AlarmCode
		severity api.Severity
		text     string
	}{
		{&blockpb.History{Lost: new(uint64(id))}, api.AlarmVolumeSnapshotLost, api.Critical, name},
		{&blockpb.History{AtRisk: id}, api.AlarmVolumeSnapshotAtRisk, api.Warning, name},
		{&blockpb.History{Lost: new(uint64(0))}, api.AlarmVolumeSnapshotLost, api.Critical, "all snapshots"},
		{&blockpb.History{DamagedCount: 2, Damaged: id}, api.AlarmVolumeSnapshotDamaged, api.Warning, name},
		{&blockpb.History{DamagedCount: 2, Damaged: id, DamagedProtected: true}, api.AlarmVolumeSnapshotDamaged, api.Critical, name},
		{&blockpb.History{ProtectedMib: 900, Largest: id, LargestMib: 700}, api.AlarmVolumeCannotGrow, api.Critical,
			"700 MiB with `colloid volumes rm-snapshot db-0 " + name},
	} {
		c := newCell(t, 3)
		c.settle(1)
		owner := c.status(1, 1, 1, 2, 3)
		owner.ShortCell = 2
		owner.History = test.history
		c.c.HelperStatus(owner)
		c.wait(time.Second)

		if alarm := c.alarm(test.alarm); alarm.Severity != test.severity || !strings.Contains(alarm.Text+alarm.Hint, test.text) {
			t.Errorf("%v: the alarm is %+v", test.history, alarm)
		}
	}
}

func TestAVolumeKeepsItsSizeUntilANewOwnerHasMountedIt(t *testing.T) {
	c := newCell(t, 3)
	c.settle(1)
	former := c.status(2, 1, 1, 2, 3)
	former.Used = 200 << 20
	c.report(2, former)
	c.wait(time.Second)

	var status api.Status
	c.parent.Status(&status)
	if got := status.Volumes[0].Bytes; got != 200<<20 {
		t.Errorf("the volume has %d bytes", got)
	}
}

func TestServicesRetryOnceTheirVolumeHasSpaceAgain(t *testing.T) {
	c := newCell(t, 3)
	c.settle(1)

	for _, step := range []struct{ percent, retries int }{{50, 0}, {40, 0}, {100, 0}, {95, 1}, {94, 1}, {10, 2}} {
		owner := c.status(1, 1, 1, 2, 3)
		owner.BlocksPercent = uint32(step.percent)
		c.c.HelperStatus(owner)
		c.wait(time.Second)
		if c.retries != step.retries {
			t.Fatalf("at %d %%, there have been %d retries, want %d", step.percent, c.retries, step.retries)
		}
	}
}
