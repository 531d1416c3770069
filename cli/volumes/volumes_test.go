package volumes

import (
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/ipc/api"
)

func TestRemovalIsSuggestedOnlyForAnUnusedVolume(t *testing.T) {
	users := []string{"stateful.web", "stateful.worker"}
	status := &api.Status{Volumes: []api.VolumeStatus{{Name: "uploads-0", Owner: "a", Workloads: users}}}

	for deleted := range len(users) + 1 {
		var messages strings.Builder
		NoteKeptVolumes(&client.App{Errors: &messages}, status, users[:deleted])
		if strings.Contains(messages.String(), "volumes rm") != (deleted == len(users)) {
			t.Errorf("after deleting %q: %q", users[:deleted], messages.String())
		}
	}
}

func TestImportOfUnknownSizeWarns(t *testing.T) {
	for size, warns := range map[uint64]bool{0: true, 1024: false} {
		var messages strings.Builder
		c := &Client{app: &client.App{Errors: &messages}}
		c.Replication = api.ReplicationSync

		c.warnOfUnknownSize(size)
		if strings.Contains(messages.String(), "warning") != warns {
			t.Errorf("with the size %d: %q", size, messages.String())
		}
	}
}

func TestAHealthySynchronousVolumeRisksItsUnsyncedWrites(t *testing.T) {
	voter := api.VolumeReplica{Member: true, Voter: true}
	if got := syncRisk(&api.VolumeStatus{Replicas: []api.VolumeReplica{voter, voter, voter}}); !strings.Contains(got, "unsynced writes") {
		t.Errorf("AT RISK is %q", got)
	}
}

func TestAStoppedWorkloadStillNamesItsVolume(t *testing.T) {
	status := &api.Status{
		Workloads: []api.WorkloadStatus{{Key: "stateful.shop-web", VolumeGroup: "shop-data"}},
		Volumes:   []api.VolumeStatus{{Name: "shop-db-0"}, {Name: "shop-data-0"}},
	}
	if v, err := findVolume(status, "shop-web"); err != nil || v.Name != "shop-data-0" {
		t.Errorf("got %q, %v", v.Name, err)
	}
}

func TestADepartureWarnsOnceForAllVolumes(t *testing.T) {
	for _, hasMajority := range []bool{true, false} {
		replicas := []api.VolumeReplica{
			{Cell: "a", Voter: true}, {Cell: "b", Voter: true, Current: true}, {Cell: "c", Voter: true, Current: hasMajority},
		}
		status := &api.Status{Volumes: []api.VolumeStatus{{Name: "db-0", Replicas: replicas}, {Name: "web-0", Replicas: replicas}}}

		var messages strings.Builder
		NoteDeparture(&client.App{Errors: &messages}, status, "a")
		if text := messages.String(); strings.Count(text, "warning") != 1 || !strings.Contains(text, "db-0, web-0") {
			t.Errorf("got %q", text)
		}
	}
}

func TestNoCommandWaitsLongForAVolumeOnAFullDisk(t *testing.T) {
	status := &api.Status{
		Volumes: []api.VolumeStatus{{Name: "db-0"}},
		Alarms:  []api.Alarm{api.AlarmVolumeCannotGrow.Critical("the volume cannot be mounted", "Free 9 MiB.")},
	}
	status.Alarms[0].Volume = "db-0"

	var shortage Shortage
	if err := shortage.Check(status, "db-0"); err != nil {
		t.Errorf("the host has had no time to delete snapshots: %v", err)
	}

	shortage.since = shortage.since.Add(-evictionWait)
	if err := shortage.Check(status, "db-0"); err == nil || !strings.Contains(err.Error(), "Free 9 MiB.") {
		t.Errorf("a lasting shortage gives %v", err)
	}

	status.Volumes[0].Replicas = make([]api.VolumeReplica, 3)
	if err := shortage.Check(status, "db-0"); err != nil {
		t.Errorf("the volume has had no time to move: %v", err)
	}
}
