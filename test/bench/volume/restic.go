package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"time"

	"colloid.net/internal/diskbudget"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

var resticMiB = flag.Int("restic-mib", 1300, "data in the volume for sync-backup-restic, in MiB")

// mixedFiles writes the given MiB below a directory: a quarter in files of 32 KiB, and the rest in one file. Half of the data compresses.
const mixedFiles = `cd %s; mkdir -p small; head -c $((%[2]d * 256))K /dev/urandom | split -a 5 -b 32K - small/
(head -c $((%[2]d * 256))K /dev/urandom; head -c $((%[2]d * 256))K /dev/urandom | basenc --base16) >large; sync -f .`

// compareWith records the times of an operation under Colloid and under a peer. A ratio of 1 means the same time.
func (b *bench) compareWith(peer, name string, ours, theirs float64) {
	b.results.add(name+"_s", ours)
	b.results.add(name+"_"+peer+"_s", theirs)
	b.results.add(name+"_vs_"+peer+"_time_ratio", ours/theirs)
}

func (b *bench) newestBackup() api.Backup {
	var backups []api.Backup
	check(json.Unmarshal([]byte(b.colloid("backups ls -o json")), &backups))
	return backups[0]
}

// syncBesideRestic compares the backups and restores of a volume with those of plain restic for the same files.
func (b *bench) syncBesideRestic() {
	volume := b.syncData()
	destination := must(os.MkdirTemp("", "colloid-backups-"))
	defer os.RemoveAll(destination)

	// This also creates the repository, and lets its first checks pass.
	b.backUpTo(destination, 24*time.Hour)
	b.sizeOf(destination)
	report("sync_empty_replica_mib", float64(diskbudget.Allocated(b.owner.Directory+"/blockd/groups/db-0/*")>>20))
	report("sync_empty_backup_mib", float64(b.newestBackup().Volumes[0].Added>>20))

	b.shell("restic -q init; mkdir plain")
	b.shell(mixedFiles, "plain", *resticMiB)
	b.shell("cp -r plain/. %s; sync -f %[1]s", volume)
	backUp := func(name, flags string) {
		restic := seconds(func() { b.shell("restic -q backup plain") })
		b.compareWith("restic", name, seconds(func() { b.colloid("backups now " + flags) }), restic)
		b.sizeOf(destination)
	}
	backUp("sync_first_backup", "--full")

	b.shell("head -c 1M /dev/urandom | tee plain/note >%s/note", volume)
	backUp("sync_small_backup", "")

	// The probation is no part of a restore, because the service runs meanwhile.
	restore := func(name string) {
		restic := seconds(func() { b.shell("restic -q restore latest --target restored; sync -f .") })
		b.compareWith("restic", name, seconds(func() { b.colloid("restore --all --yes --wait=false"); b.awaitAnswer(b.Running()) }), restic)
		b.shell("diff -r -x count plain %s; rm -r restored", volume)
	}

	b.colloid("delete db")
	check(cluster.WaitFor(b.ctx, time.Minute, "the removal of the volume", func(ctx context.Context) error {
		_, err := b.Cells[0].Command(ctx, "volumes", "rm", "db-0")
		return err
	}))
	restore("sync_restore")

	b.shell("cd %s; dd if=/dev/urandom of=large bs=$(($(stat -c %%s large) / 256)) count=256 conv=notrunc,fsync status=none", volume)
	restore("sync_restore_over_data")
}

// syncAfterDeletion is like syncOnRentedHosts for a volume that has lived: each task writes over deleted files that a snapshot holds.
func (b *bench) syncAfterDeletion() {
	volume := b.syncData()
	plain := b.owner.Directory + "/blockd/plain"
	check(os.Mkdir(plain, 0o700))
	b.writeTaskInput()

	for _, task := range localTasks[1:] {
		b.runTask(task.script, volume)
		for range *rounds {
			b.colloid("volume snapshot db") // the next run begins by deleting the files
			onDisk, onVolume := b.runTask(task.script, plain), b.runTask(task.script, volume)
			b.results.add(fmt.Sprintf("hosts_%d_lived_%s_vs_plain_ratio", len(b.Cells), task.name), onDisk/onVolume)
		}
	}
}
