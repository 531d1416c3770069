package sim

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
)

func TestAlarms_RollbackEndsTheCriticalAlarmOfAFailedMigration(t *testing.T) {
	s := newSite(t, 3, Machine{})
	hook := startWebhook(s.World)

	var encoded []byte
	fail := func(image string) {
		s.release("job.migrate", image, 10*time.Second, asJob, func(w *workload.Spec) {
			w.Project = "shop"
			encoded, _ = workload.Encode(w)
		})
		s.finish("job.migrate", 1)
	}
	record := func(number int, rollbackTo uint32) {
		payload, _ := json.Marshal(api.Release{
			Project: "shop", ID: fmt.Sprintf("%016x", number), RollbackTo: rollbackTo,
			Revisions: []api.Revision{{Key: "job.migrate", Spec: encoded, Skipped: rollbackTo != 0}},
		})
		call(t, s.Node(0), 0, cell.Request{Code: api.CodeRecordRelease, Payload: payload})
	}
	expect := func(needsHuman bool) {
		t.Helper()
		s.pass(time.Minute)
		s.expectAlarms(api.AlarmWorkloadFailed)
		if status := statusOf(t, s.Node(1)); status.NeedsHuman != needsHuman {
			t.Fatalf("got %+v", status.Alarms)
		}
	}

	s.release("job.migrate", "/bin/good", 10*time.Second, asJob)
	s.finish("job.migrate", 0)
	fail("/bin/bad")
	record(2, 0)
	expect(true)

	record(3, 1)
	expect(false)
	if hook.count("migrate", true) != 1 {
		t.Errorf("the critical alarm is still open at the webhook: %+v", hook.received)
	}

	// The rollback excuses no later attempt.
	record(4, 0)
	expect(true)
	record(5, 1)
	fail("/bin/worse")
	expect(true)
}
