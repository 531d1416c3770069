package main

import (
	"crypto/rand"
	"fmt"
	"log"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"syscall"
	"time"

	"colloid.net/test/cluster"
)

// slowDisk is like the network storage of a cheap virtual machine.
var slowDisk = cluster.Latency{Read: 500 * time.Microsecond, Flush: 2 * time.Millisecond}

// mountSlowDisks puts each cell's replicas, and the directories of its workloads without a volume, on slow disks.
func mountSlowDisks(c *cluster.Cluster) error {
	for _, cell := range c.Cells {
		for _, directory := range []string{"blockd", "runnerd"} {
			if err := cell.MountSlowDisk(directory, slowDisk); err != nil {
				return err
			}
		}
	}
	return nil
}

// samples holds the results of several rounds, by name.
type samples map[string][]float64

func (s samples) add(name string, value float64) { s[name] = append(s[name], value) }

func (s samples) median(name string) float64 {
	sorted := slices.Sorted(slices.Values(s[name]))
	return sorted[len(sorted)/2]
}

// report prints the median of each result.
func (s samples) report() {
	for _, name := range slices.Sorted(maps.Keys(s)) {
		log.Printf("%s: %.2f", name, s[name])
		report(name, s.median(name))
	}
}

// syncTable returns the path of a file with random data in a new synchronous volume.
func (b *bench) syncTable(factor int, size int64) string {
	check(cluster.WaitSyncCells(b.ctx, b.Cells))
	b.apply("stateful db { process %s; port %d; replication sync; replication_factor %d; volume data /data size=2gb }",
		b.Program("hello"), port, factor)
	b.owner = must(cluster.WaitVolume(b.ctx, b.Running(), "db-0", "ok"))
	b.awaitAnswer(b.Running())

	table := filepath.Join(b.owner.Directory, "mountd/groups/db-0/live/data/table")
	writeRandom(table, size, 0)
	return table
}

// syncCommit counts what a small commit costs the blockd processes of all cells. Other load disturbs that less than a rate.
func (b *bench) syncCommit() {
	const commits = 500
	table := must(os.OpenFile(b.syncTable(3, 1<<20), os.O_WRONLY|syscall.O_DSYNC, 0))
	defer table.Close()

	for range *rounds {
		before := b.contextSwitches("blockd")
		for range commits {
			must(table.WriteAt(make([]byte, 8192), 0))
		}
		b.results.add("sync_commit_context_switches", (b.contextSwitches("blockd")-before)/commits)
	}
}

// contextSwitches returns how often the threads of a daemon have gone to sleep, on all cells together.
func (b *bench) contextSwitches(daemon string) (count float64) {
	for _, cell := range b.Cells {
		for pid := range cell.Running(daemon) {
			for _, thread := range must(filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", pid))) {
				count += number(`\nvoluntary_ctxt_switches:\s*(\d+)`, string(must(os.ReadFile(thread))))
			}
		}
	}
	return count
}

// syncRead compares random reads from a volume with those from a plain file on the same disk.
func (b *bench) syncRead() {
	const size, depth = 256 << 20, 16
	table := b.syncTable(3, size)
	image := filepath.Join(b.owner.Directory, "blockd/groups/db-0/image")
	plain := filepath.Join(b.owner.Directory, "blockd/plain")
	writeRandom(plain, size, 0)

	// Each reader blocks a thread.
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2 * depth))
	wait := func() { time.Sleep(*period / 4) }
	for range *rounds {
		disk := must(cluster.ReadRandomly(plain, plain, depth, wait))
		volume := must(cluster.ReadRandomly(table, image, depth, wait))
		b.results.add("disk_random_reads_per_s", disk)
		b.results.add("sync_random_reads_per_s", volume)
		b.results.add("sync_random_read_vs_disk_ratio", volume/disk)
	}
}

// ioCounter returns a field of /proc/PID/io for a daemon of the owner, in MiB.
func (b *bench) ioCounter(daemon, field string) (mib float64) {
	for pid := range b.owner.Running(daemon) {
		mib += number(field+`: (\d+)`, string(must(os.ReadFile(fmt.Sprintf("/proc/%d/io", pid))))) / (1 << 20)
	}
	return mib
}

// syncSnapshot measures what a snapshot reads after one page of 1 GiB has changed.
func (b *bench) syncSnapshot() {
	const size = 1 << 30
	table := must(os.OpenFile(b.syncTable(1, size), os.O_WRONLY|os.O_SYNC, 0))
	defer table.Close()
	report("sync_first_snapshot_s", seconds(func() { b.colloid("volume snapshot db") }))

	for round := range *rounds {
		page := make([]byte, 8192)
		rand.Read(page)
		must(table.WriteAt(page, int64(size / *rounds * round)&^8191))

		// blockd's counter includes requests and reads from the page cache.
		files := b.ioCounter("volumed", "read_bytes")
		device := b.ioCounter("blockd", "rchar")
		b.results.add("sync_snapshot_s", seconds(func() { b.colloid("volume snapshot db") }))
		b.results.add("sync_snapshot_read_mib", b.ioCounter("volumed", "read_bytes")-files)
		b.results.add("sync_snapshot_blockd_read_mib", b.ioCounter("blockd", "rchar")-device)
	}
}

// replicate measures how long two new replicas take to copy a snapshot of 1 GB.
func (b *bench) replicate() {
	writeRandom(b.start(1)+"/file", gigabyte, 0)
	b.colloid("volume snapshot db")
	b.results.add("volume_replicate_twice_1g_s", seconds(func() { b.counter(3) }))
}
