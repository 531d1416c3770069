package e2e

import (
	"fmt"
	"slices"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

func TestAProjectEndsUpOnOneHostThatCanRunIt(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	s := startJournalSite(t)
	ids := map[*cluster.Cell]string{}
	for _, cell := range s.Cells {
		status, err := cell.Status(t.Context())
		s.check(err)
		ids[cell] = status.Cell.ID
	}

	// awaitOn waits until a cell runs the workloads, and no other reachable cell does.
	awaitOn := func(cell *cluster.Cell, keys ...string) {
		t.Helper()
		s.watchdog.Reset(syncWatchdogPeriod)
		for _, key := range keys {
			s.await(cell, key+" on "+cell.Name, func(status *api.Status) bool {
				w, _ := workloadOf(status, key)
				isElsewhere := func(i api.InstanceInfo) bool { return i.Cell != ids[cell] && i.State != "unreachable" }
				return w.Ready == 1 && w.Good && !slices.ContainsFunc(w.Instances, isElsewhere)
			})
		}
	}

	const db, web = "stateful.db", "spread.web"
	bad := s.Cells[2]
	s.run(bad, 0, "cells", "drain", bad.Name)
	s.run(bad, 0, "apply", "--wait", "-f", s.file(fmt.Sprintf(`stateful db {
			project shop; image %[1]s; command sh -ec "env | grep -q %[2]s && exit 132; exec sleep 1000"
			replication sync; failover_after 3s; volume data /data size=64mb; update min_ready=3s; stop_signal SIGKILL
		}
		spread web { project shop; image %[1]s; update min_ready=1s; stop_signal SIGKILL }`, s.in("idle:1"), ids[bad])))

	first, err := cluster.WaitVolume(t.Context(), s.Cells, "db-0", "ok")
	s.check(err)
	second := s.Except(first, bad)[0]
	awaitOn(first, db, web)

	// After an outage, the older web container gives way to the one beside the database.
	s.check(first.Cut())
	awaitOn(second, db, web)
	s.check(first.Heal())
	s.await(first, "the end of the older web container", func(status *api.Status) bool {
		w, _ := workloadOf(status, web)
		return len(w.Instances) == 1 && w.Instances[0].Cell == ids[second]
	})
	awaitOn(second, db, web)

	// A drain sends the database to the host on which it exits. It moves on once another host is open again.
	s.run(bad, 0, "cells", "uncordon", bad.Name)
	s.run(bad, 0, "cells", "drain", first.Name)
	s.run(bad, 0, "cells", "drain", "--detach", second.Name)
	s.await(bad, "an exit of the database", func(status *api.Status) bool {
		w, _ := workloadOf(status, db)
		return slices.ContainsFunc(w.Instances, func(i api.InstanceInfo) bool { return i.Cell == ids[bad] && i.Restarts > 0 })
	})
	s.run(bad, 0, "cells", "uncordon", second.Name)
	awaitOn(second, db)
}
