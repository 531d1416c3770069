package backups

import (
	"encoding/json"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/controller/controllertest"
	"colloid.net/meshd/store/schema"
)

func TestAVolumeWithAnOldBackupRaisesAnAlarm(t *testing.T) {
	for name, test := range map[string]struct {
		age             time.Duration
		backupSeconds   uint32
		snapshotSeconds uint16
		want            bool
	}{
		"under half an hour":          {29 * time.Minute, 300, 0, false},
		"over half an hour":           {31 * time.Minute, 300, 0, true},
		"hourly backups":              {170 * time.Minute, 3600, 0, false},
		"three missed hourly backups": {190 * time.Minute, 3600, 0, true},
		"hourly snapshots":            {170 * time.Minute, 300, 3600, false},
	} {
		host := controllertest.New(1)
		c := New(host, nil)
		host.Register(c.Registration())

		volume := workload.Volume{Name: "data", MountPath: "/data"}
		volume.EverySeconds = test.snapshotSeconds
		spec, err := workload.Encode(&workload.Spec{
			Runtime: workload.RuntimeProcess, Replicas: 1, Image: "/bin/db", Stateful: true, ReplicationFactor: 1,
			Volumes: []workload.Volume{volume},
		})
		if err != nil {
			t.Fatal(err)
		}

		// The backups succeed on time, but each has the same old state of the volume.
		unit := api.BackupHost{Destination: "/b", EverySeconds: test.backupSeconds, Overdue: host.Wall().Add(time.Hour)}
		progress, _ := json.Marshal(api.BackupProgress{Last: host.Wall().Add(-test.age)})
		host.Publish("stateful.db", spec)
		host.Publish(schema.BackupKey(1, hostSubject), encodeHost(unit))
		host.Publish(schema.BackupKey(1, volumePrefix+"db-0"), progress)
		host.Run(0)

		status := api.Status{Volumes: []api.VolumeStatus{{Name: "db-0", SnapshotSeconds: uint32(test.snapshotSeconds)}}}
		c.Status(&status)
		if status.HasAlarm(api.AlarmBackupStale) != test.want {
			t.Errorf("%s: the alarms are %v", name, status.Alarms)
		}
	}
}
