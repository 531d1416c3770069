package e2e

import (
	"os"
	"path/filepath"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

func TestTwoHostsSurviveEachOther(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startSyncCounter(t, 2)
	f.allow()
	f.run(f.Cells[0], 0, "apply", "-f", f.file(syncSettings))
	f.served(f.Cells, "ok")
	f.countTo(5)

	// Each step takes one host away, finds every write on the other, and brings the first back.
	count := 5
	survive := func(lost *cluster.Cell, lose func(*cluster.Cell)) {
		t.Helper()
		lose(lost)
		f.served(f.Running(), "degraded")
		f.expectCount(count)

		count += 5
		f.countTo(count)
		f.must(lost.PowerOn(t.Context()))
		f.served(f.Cells, "ok")
	}

	survive(f.others()[0], func(spare *cluster.Cell) { f.must(spare.PowerOff()) })
	survive(f.owner, f.shutDownHost)
	survive(f.owner, func(owner *cluster.Cell) {
		f.must(owner.PowerOff())
		f.awaitOutput(f.Running()[0], "colloid volumes promote --from "+owner.Name, "volumes")
		f.expectRefusal("was in step with the other host until", "volumes", "promote", "db")
		f.volume(0, "promote", "--yes")
	})

	// An operator promotes a spare that has missed some writes, and has just booted. The owner's writes are kept.
	owner, spare := f.owner, f.others()[0]
	f.must(spare.PowerOff())
	f.countTo(count + 1)
	f.must(owner.PowerOff(), spare.PowerOn(t.Context()))
	f.awaitOutput(spare, "colloid volumes promote", "volumes")
	f.expectRefusal("got its last write at about", "volumes", "promote", "db")
	f.volume(0, "promote", "--yes")
	f.owner = spare
	f.expectCount(count)

	f.must(owner.PowerOn(t.Context()))
	f.awaitVolumeAlarm(api.AlarmVolumeConflict, true)
	kept, _ := filepath.Glob(replicaPath(owner, "db-0.*-unmerged"))
	for _, directory := range kept {
		f.must(shellIn(t.TempDir(), f.Program("blockd")+" export "+directory+" db.img"), os.RemoveAll(directory))
	}
	f.awaitVolumeAlarm(api.AlarmVolumeConflict, false)
}

func TestASiteReturnsWhenItsHostRebootsAlone(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	n := startNetworked(t, cluster.Options{Cells: 2, Named: true, Helpers: append([]string{"edged"}, syncHelpers...)}, nil)
	f := &syncCounter{volumeFixture{fixture: n.fixture}, watch(t, n.Cluster)}
	f.allow()
	f.must(f.WriteHelperPolicy(0, "edged", edgePolicy), f.WriteHelperPolicy(1, "edged", edgePolicy))
	f.run(f.Cells[0], 0, "apply", "-f", f.file(syncSettings+"; ingress shop.test tls=local"))
	f.served(f.Cells, "ok")
	f.countTo(3)
	n.servesLocally("https://shop.test/", f.owner.Address.String())

	f.must(f.others()[0].PowerOff())
	f.served(f.Running(), "degraded")
	f.stopDaemons(f.owner, "meshd") // which saves that the host is shutting down
	f.must(f.owner.PowerOff(), f.owner.PowerOn(t.Context()))

	n.servesLocally("https://shop.test/", f.owner.Address.String())
	f.expectCount(3)
}
