package e2e

import (
	"context"
	"fmt"
	"path/filepath"
	"testing"

	"colloid.net/internal/diskbudget"
	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
	"colloid.net/volumed/holder"
)

// askUndoLog sends a request to the owner's blockd, and returns the IDs in the answer.
func (f *syncCounter) askUndoLog(action holder.SnapshotAction, id uint64) (ids []uint64) {
	f.t.Helper()
	reply, err := holder.RequestSnapshots(filepath.Join(f.owner.Directory, "blockd"), "db-0", holder.SnapshotRequest{Action: action, ID: id})
	f.must(err)
	for _, s := range reply.Snapshots {
		ids = append(ids, s.ID)
	}
	return ids
}

// awaitFiles waits until a script succeeds in the volume, wherever that is mounted.
func (f *syncCounter) awaitFiles(script string) {
	f.t.Helper()
	f.wait(script, func(context.Context) (err error) {
		for _, f.owner = range f.Running() {
			if err = shellIn(filepath.Dir(f.markerPath()), script); err == nil {
				break
			}
		}
		return err
	})
}

func TestUndoLogBeneathExt4(t *testing.T) {
	testenv.Full(t)
	if !inPrivateMounts(t) {
		return
	}

	cells := startWith(t, cluster.Options{Cells: 3, Named: true, Helpers: syncHelpers,
		HelperPolicies: map[string]string{"blockd": cluster.UndoLogPolicy}})
	f := &syncCounter{volumeFixture{fixture: cells}, watch(t, cells.Cluster)}
	f.allow()
	f.run(f.Cells[0], 0, "apply", "-f", f.file(syncSettings))
	f.served(f.Running(), "ok")
	f.countTo(1)

	const overwrite = "dd if=/dev/urandom of=table bs=1M count=4 conv=notrunc; sync -f ."
	f.inVolume(overwrite + "; mkdir files; head -c 12M /dev/urandom | split -b 60k - files/; sha256sum table files/* >before; sync -f .")
	first := f.askUndoLog(holder.TakeSnapshot, 0)[0]

	f.inVolume(overwrite)
	middle := f.askUndoLog(holder.TakeSnapshot, 0)[0]
	_, err := f.owner.KillProgram("blockd")
	f.must(err)
	f.awaitFiles(overwrite + "; rm -rf files; sha256sum table >after; sync -f .; fstrim ..")
	f.askUndoLog(holder.DeleteSnapshot, middle)

	// The chunk store takes its snapshots from the same device.
	f.served(f.Running(), "ok")
	f.run(f.owner, 0, "volume", "snapshot", "db")

	// The owner fails with a rollback that has only begun.
	stopped := f.owner
	replaced := f.askUndoLog(holder.RollBack, first)[0]
	f.must(stopped.PowerOff())
	f.awaitFiles("sha256sum --quiet -c before; test ! -e after")

	f.askUndoLog(holder.RollBack, replaced)
	f.awaitFiles("sha256sum --quiet -c after; test ! -e files")

	f.must(shellIn(stopped.Directory, fmt.Sprintf(`%[1]s snapshots blockd/groups/db-0 inspect | grep %[2]d
		%[1]s export blockd/groups/db-0 db.img %[2]d; e2fsck -p -E journal_only db.img; e2fsck -fn db.img
		mkdir old; mount -o loop db.img old; trap 'umount old' EXIT; (cd old/data; sha256sum --quiet -c before)`, f.Program("blockd"), first)))

	for _, id := range f.askUndoLog(holder.ListSnapshots, 0) {
		f.askUndoLog(holder.DeleteSnapshot, id)
	}
	f.wait("the history to be freed", func(context.Context) error {
		for _, cell := range f.Running() {
			if size := diskbudget.Allocated(replicaPath(cell, "db-0/history")); size > 2<<20 {
				return fmt.Errorf("it has %d bytes on %s", size, cell.Name)
			}
		}
		return nil
	})
}
