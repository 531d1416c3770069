package e2e

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// waitState waits until a workload is in a state.
func (f *fixture) waitState(key, state string) {
	f.t.Helper()
	f.wait(key+" to be "+state, func(ctx context.Context) error {
		status, err := f.Cells[0].Status(ctx)
		if err == nil && !slices.ContainsFunc(status.Workloads, func(w api.WorkloadStatus) bool {
			return w.Key == key && string(w.State) == state
		}) {
			err = fmt.Errorf("%+v", status.Workloads)
		}
		return err
	})
}

func TestJobsAndCrashLoops(t *testing.T) {
	testenv.Full(t) // waits for the next full minute
	t.Parallel()
	f := startWith(t, cluster.Options{Cells: 2,
		PolicyLines: "process /usr/bin/true {\nsha256 any\n}\nprocess /usr/bin/false {\nsha256 any\n}\n"})
	cell := f.Cells[0]
	f.run(cell, 0, "apply", "-f", f.file("job tick {\nprocess /usr/bin/false\nschedule \"* * * * *\"\n}\n"+
		"spread broken {\nprocess /usr/bin/false\n}\n"))
	f.run(cell, 0, "apply", "-f", f.config(1, "depends_on migrate completed"))
	f.waitState(key, "waiting")
	f.run(cell, 0, "apply", "-f", f.file("job migrate {\nprocess /usr/bin/true\n}\n"))
	f.answers(cell, 1)
	f.waitState("job.migrate", "ended")

	// Move the service off its preferred cell, so that rebalance has something to do.
	holders, _ := f.holders()
	status, err := holders[0].Status(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	f.run(cell, 0, "cells", "drain", status.Cell.ID, "--timeout", "50s")
	f.run(cell, 0, "cells", "uncordon", status.Cell.ID)
	if plan := f.run(cell, 0, "cluster", "rebalance", "--dry-run"); !strings.Contains(plan, "hello") {
		t.Fatalf("rebalance --dry-run: %s", plan)
	}

	f.run(cell, 0, "cluster", "rebalance")
	f.wait("the service to move back", func(context.Context) error {
		if len(holders[0].Running("hello")) == 0 {
			return errors.New("not running")
		}
		return nil
	})

	f.waitState("spread.broken", "crash-loop")
	f.waitState("job.tick", "failed")
	f.run(cell, 3, "status")
}
