package sim

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
)

func TestOneBackupUnitWorksAtATime(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3})
	run(t, w, 20*time.Second)
	raw, _ := workload.Encode(&workload.Spec{Runtime: workload.RuntimeProcess, Replicas: 1, Image: "/bin/a"})
	w.Node(0).Set("spread.a", raw, api.ExpectAny, func(cell.Response) {})
	states := map[int]string{0: api.BackupWaiting, 1: api.BackupWaiting, 2: api.BackupWaiting}

	// step lets the units report for a while. One that gets its turn begins, and never finishes.
	step := func(d time.Duration) (running []int) {
		for range d / time.Second {
			for i := range 3 {
				if states[i] == "" {
					continue
				}

				payload, _ := json.Marshal(api.BackupHost{Destination: "/b", State: states[i], Overdue: time.Unix(1, 0)})
				w.Node(i).Command(cell.Request{Code: api.CodeBackupSync, Payload: payload}, func(r cell.Response) {
					var turn api.BackupTurn
					if json.Unmarshal(r.Payload, &turn) == nil && turn.Granted {
						states[i] = api.BackupRunning
					}
				})
			}

			run(t, w, time.Second)
		}

		for i, state := range states {
			if state == api.BackupRunning {
				running = append(running, i)
			}
		}

		if len(running) != 1 {
			t.Fatalf("the units are %v, want one running", states)
		}

		return running
	}

	silent := step(10 * time.Second)[0]
	delete(states, silent)
	dead := step(30 * time.Second)[0]
	delete(states, dead)
	w.Node(dead).PowerOff()
	last := step(30 * time.Second)[0]

	var status api.Status
	asEdge(t, w.Node(last), api.CodeStatus, 0, &status)
	if alarms := fmt.Sprint(status.Alarms); strings.Count(alarms, "are overdue") != 1 || strings.Count(alarms, "are not running") != 1 {
		t.Errorf("got the alarms %s", alarms)
	}
}
