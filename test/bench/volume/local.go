package main

import (
	"fmt"
	"path/filepath"
	"time"

	"colloid.net/internal/diskbudget"
	"colloid.net/test/cluster"
)

const (
	largeWriteMiB = 300
	largeWrite    = "dd if=$INPUT/large of=large bs=1M conv=fsync status=none"
)

// localTasks are ordinary uses of a disk. Each runs in an empty directory, below the one that has its input.
var localTasks = []struct{ name, script string }{
	{"sqlite", `(echo 'pragma journal_mode=wal; pragma synchronous=full; create table t (n, pad);'
		seq -f 'insert into t values (%g, randomblob(200));' 2000) | sqlite3 db >/dev/null`},
	{"untar", "tar -xf $INPUT/tree.tar; sync -f ."},
	{"write", largeWrite},
}

func (b *bench) writeTaskInput() {
	writeRandom(filepath.Join(b.Directory, "large"), largeWriteMiB<<20, 0)
	b.shell("for d in $(seq 50); do mkdir -p tree/$d; head -c 800K /dev/urandom | split -b 8K - tree/$d/; done; tar -cf tree.tar tree")
}

// runTask returns the seconds that a script takes below a directory.
func (b *bench) runTask(script, directory string) float64 {
	b.shell("rm -rf %s/task; mkdir %[1]s/task; sync -f %[1]s", directory)
	return seconds(func() { b.shell("INPUT=$PWD; cd %s/task; %s", directory, script) })
}

// syncData returns the directory of a new synchronous volume with no settings.
func (b *bench) syncData() string {
	check(cluster.WaitSyncCells(b.ctx, b.Cells))
	b.apply("stateful db { process %s; port %d; replication sync; volume data /data }", b.Program("hello"), port)
	b.owner = must(cluster.WaitVolume(b.ctx, b.Running(), "db-0", "ok"))
	b.awaitAnswer(b.Running())
	return filepath.Join(b.owner.Directory, "mountd/groups/db-0/live/data")
}

// syncCPU returns the CPU seconds that the helpers of synchronous volumes have taken on all cells.
func (b *bench) syncCPU() (total float64) {
	for _, cell := range b.Cells {
		cpu, _ := syncUsage(cell)
		total += cpu
	}
	return total
}

// syncBesideLocal compares a volume with a journalled ext4 on the same disk. A ratio of 1 means the same speed.
func (b *bench) syncBesideLocal() {
	volume := b.syncData()
	b.writeTaskInput()
	b.shell(`mkdir local; mkfs.ext4 -q -O has_journal -E lazy_itable_init=0,lazy_journal_init=0 local.disk 4G
		mount -o loop local.disk local; losetup --direct-io=on $(findmnt -no source local)`)
	defer b.shell("umount local")
	cluster.LiftDirtyLimits(filepath.Join(b.Directory, "local"))

	for _, task := range localTasks {
		for range *rounds {
			onDisk := b.runTask(task.script, "local")
			before := b.syncCPU()
			onVolume := b.runTask(task.script, volume)
			b.results.add(fmt.Sprintf("sync_%s_s", task.name), onVolume)
			b.results.add(fmt.Sprintf("sync_%s_vs_ext4_ratio", task.name), onDisk/onVolume)
			if task.name == "write" {
				b.results.add("sync_write_cpu_s_per_gib", (b.syncCPU()-before)*1024/largeWriteMiB)
			}
		}
	}
}

// syncSpace measures the largest replica after most of the data was deleted. It waits for at most ten minutes.
func (b *bench) syncSpace() {
	const keptMiB = 200
	const targetMiB = 1.2*keptMiB + 128
	b.shell("cd %s; for n in $(seq %d); do head -c 5M /dev/urandom >file-$n; done; sync -f .; rm file-*[1-46-9]",
		b.syncData(), keptMiB)

	var largest float64
	took := seconds(func() {
		for end := time.Now().Add(10 * time.Minute); time.Now().Before(end) && (largest == 0 || largest > targetMiB); {
			time.Sleep(5 * time.Second)
			largest = 0
			for _, cell := range b.Cells {
				largest = max(largest, float64(diskbudget.Allocated(cell.Directory+"/blockd/groups/db-0/*")>>20))
			}
		}
	})

	report("sync_replica_with_200_mib_mib", largest)
	report("sync_space_returned_s", took)
}
