package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/volumepb"
	"colloid.net/test/cluster"
)

// syncCounter runs the counter of examples/hello, a host process, on a synchronous volume.
type syncCounter struct {
	volumeFixture
	watchdog *time.Timer
}

func startSyncCounter(t *testing.T, cells int) *syncCounter {
	f := startWith(t, cluster.Options{Cells: cells, Named: true, Helpers: syncHelpers})
	return &syncCounter{volumeFixture{fixture: f}, watch(t, f.Cluster)}
}

func (f *syncCounter) allow() {
	for cell := range f.Cells {
		f.must(f.WriteHelperPolicy(cell, "mountd", cluster.SyncPolicy))
	}
	f.must(cluster.WaitSyncCells(f.t.Context(), f.Cells))
}

func (f *syncCounter) file(settings string) string {
	return f.fixture.file(fmt.Sprintf("stateful db { process %s; port %d; %s }", f.Program("hello"), f.port, settings))
}

func (f *syncCounter) expectRefusal(want string, arguments ...string) {
	f.t.Helper()
	result, _ := f.Running()[0].Run(f.t.Context(), arguments...)
	if result.Exit == 0 || !strings.Contains(result.Errors, want) {
		f.t.Fatalf("%v: got %+v, want an error with %q", arguments, result, want)
	}
}

func replicaPath(cell *cluster.Cell, name string) string {
	return filepath.Join(cell.Directory, "blockd/groups", name)
}

func (f *syncCounter) awaitNoReplica(cell *cluster.Cell) {
	f.t.Helper()
	f.wait("the replica on "+cell.Name+" to be deleted", func(context.Context) error {
		if _, err := os.Stat(replicaPath(cell, "db-0")); err == nil {
			return errors.New("it still exists")
		}
		return nil
	})
}

func (f *syncCounter) expectRetired(cell *cluster.Cell) {
	f.t.Helper()
	if kept, _ := filepath.Glob(replicaPath(cell, "db-0.retired-*/image")); len(kept) == 0 {
		f.t.Fatalf("%s did not keep its old replica", cell.Name)
	}
}

const syncSettings = "replication sync; failover_after 2s; volume data /data size=64mb"

func TestSyncVolumeLifeCycle(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startSyncCounter(t, 3)
	f.expectRefusal("no host allows synchronous volumes", "apply", "-f", f.file(syncSettings))
	f.allow()
	f.run(f.Cells[0], 0, "apply", "-f", f.file(syncSettings))
	f.served(f.Running(), "ok")
	f.countTo(3)
	f.expectRefusal("A volume keeps its kind", "apply", "-f", f.file("replication snapshot; volume data /data"))

	err := shellIn(f.owner.Directory, "cd mountd/groups/db-0/live; trap 'rm filler' EXIT; dd if=/dev/zero of=filler bs=1M count=65")
	if err == nil || !strings.Contains(err.Error(), "No space left") {
		t.Fatalf("writing more than the quota: %v", err)
	}

	archive := filepath.Join(t.TempDir(), "db.tar")
	f.volume(0, "export", archive)
	f.countTo(4)
	f.volume(0, "import", archive)
	f.expectCount(3)
	if newest := f.snapshots()[0]; newest.Reason != volumepb.ReasonAfterRestore {
		t.Errorf("a restore to the present would choose %+v, from before the import", newest)
	}

	// A damaged replica is set aside and rebuilt.
	damaged := f.others()[0]
	f.must(damaged.Kill(), os.WriteFile(replicaPath(damaged, "db-0/log"), nil, 0o600))
	f.served(f.Running(), "degraded")
	f.must(damaged.Start(t.Context()))
	f.served(f.Running(), "ok")
	f.expectRetired(damaged)
	f.awaitOutput(f.owner, "by deleting /var/lib/colloid/blockd/groups/db-0.retired-", "volume", "df")

	// The operator recovers from a lost majority, with the replica that was rebuilt.
	f.countTo(5)
	f.served(f.Running(), "ok")
	var lost []*cluster.Cell
	for _, cell := range f.Cells {
		if cell != damaged {
			lost = append(lost, cell)
			f.must(cell.Kill())
		}
	}

	f.awaitOutput(damaged, "only 1 of 3 replicas are reachable and working", "volumes")
	f.run(damaged, 0, "volume", "promote", "db", "--yes")
	f.served(f.Running(), "ok", "degraded")
	f.expectCount(5)
	f.countTo(6)

	for _, cell := range lost {
		f.must(cell.Start(t.Context()))
	}

	f.served(f.Running(), "ok")
	f.expectRetired(lost[0])
	f.expectCount(6)

	f.expectRefusal("Delete the workload first", "volume", "rm", "db-0")
	f.volume(0, "export", archive, "--stop")
	f.run(f.owner, 0, "stop", "db")
	f.awaitOutput(f.owner, "stopped", "volumes")
	f.awaitOutput(f.owner, "stopped, 3 replicas", "status", "db")
	f.expectRefusal("only stopped", "volume", "rm", "db-0")

	// These commands have to mount the volume of a stopped workload.
	f.volume(0, "snapshot")
	f.volume(0, "export", archive+".stopped")

	f.run(f.owner, 0, "delete", "stateful.db")
	f.awaitOutput(f.owner, "removed", "volume", "rm", "db-0")

	for _, cell := range f.Cells {
		f.awaitNoReplica(cell)
	}

	// The archive carries the data to the other kind of volume.
	f.run(f.owner, 0, "apply", "-f", f.file("replication snapshot; volume data /data"))
	f.served(f.Running(), "ok")
	f.expectCount(0)
	f.volume(0, "import", archive)
	f.expectCount(6)
}

// Each owner leaves in turn, so the volume moves to a spare cell, loses a replica, and moves between the last two cells.
func TestSyncVolumeOutlivesItsCells(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startSyncCounter(t, 4)
	f.allow()
	f.run(f.Cells[0], 0, "apply", "-f", f.file(syncSettings))
	f.served(f.Running(), "ok")

	leave := func(count int) {
		f.countTo(count)
		old := f.owner
		f.run(old, 0, "cells", "leave")
		f.must(old.Kill())
		f.served(f.Running(), "ok", "degraded")
		f.expectCount(count)
	}

	leave(1)
	f.served(f.Running(), "ok")
	leave(2)
	f.served(f.Running(), "ok")
	leave(3)
}
