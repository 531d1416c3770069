package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"colloid.net/test/cluster"
)

// These parts give each host a disk and a link of its own, like those of a small rented server. The hosts still share the CPUs.

const linkBitsPerSecond = 1_000_000_000

var rentedDisk = cluster.Latency{Flush: time.Millisecond, BytesPerSecond: 125_000_000}

func limitLinks(c *cluster.Cluster) error {
	arguments := fmt.Sprintf("qdisc replace dev mesh0 root tbf burst 1mb latency 20ms rate %dbit", linkBitsPerSecond)
	for _, cell := range c.Cells {
		if err := cell.Do(exec.Command("tc", strings.Fields(arguments)...).Run); err != nil {
			return fmt.Errorf("limit the link of %s: %w", cell.Name, err)
		}
	}
	return nil
}

func rentedHosts(count int) func(*cluster.Options) {
	return func(options *cluster.Options) {
		options.Cells = count
		options.Prepare = func(c *cluster.Cluster) error {
			for _, cell := range c.Cells {
				if err := cell.MountSlowDisk("blockd", rentedDisk); err != nil {
					return err
				}
			}
			return limitLinks(c)
		}
	}
}

// oneRentedHost also gives the workloads without a volume such a disk.
func oneRentedHost(options *cluster.Options) {
	options.Cells = 1
	options.Prepare = func(c *cluster.Cluster) error {
		return errors.Join(c.Cells[0].MountSlowDisk("blockd", rentedDisk), c.Cells[0].MountSlowDisk("runnerd", rentedDisk))
	}
}

func oneHostWithFastDisk(options *cluster.Options) { options.Cells = 1 }

func twoHostsWithFastDisks(options *cluster.Options) {
	options.Cells = 2
	options.Prepare = limitLinks
}

// traffic returns the bytes that some work makes the owner write to its disk, and send to the other hosts.
func (b *bench) traffic(work func()) (written, sent float64) {
	disk := filepath.Join(b.owner.Directory, "blockd")
	totals := func() (written, sent float64) {
		b.shell("sync -f %s", disk)
		for _, cell := range b.others() {
			sent += received(cell)
		}
		return float64(must(must(cluster.BlockDeviceOf(disk)).Written())), sent
	}

	writtenBefore, sentBefore := totals()
	work()
	written, sent = totals()
	return written - writtenBefore, sent - sentBefore
}

// syncOnRentedHosts compares a volume with a directory in the journalled ext4 of its owner's disk. A ratio of 1 means the same speed.
func (b *bench) syncOnRentedHosts() {
	volume := b.syncData()
	plain := filepath.Join(b.owner.Directory, "blockd/plain")
	check(os.Mkdir(plain, 0o700))
	b.writeTaskInput()

	for _, task := range localTasks {
		name := fmt.Sprintf("hosts_%d_%s", len(b.Cells), task.name)
		for range *rounds {
			var onDisk, onVolume float64
			plainBytes, _ := b.traffic(func() { onDisk = b.runTask(task.script, plain) })
			written, sent := b.traffic(func() { onVolume = b.runTask(task.script, volume) })

			b.results.add(name+"_s", onVolume)
			b.results.add(name+"_vs_plain_ratio", onDisk/onVolume)
			b.results.add(name+"_disk_bytes_ratio", written/plainBytes)
			b.results.add(name+"_link_bytes_ratio", sent/plainBytes)
		}
	}
}

// syncPgbenchOnOneHost compares PostgreSQL in a volume with PostgreSQL in a plain directory on the same kind of disk.
func (b *bench) syncPgbenchOnOneHost() {
	b.apply("stateful plain { %s }", postgresProcess(5433, initDatabase, ""))
	b.awaitPostgres(5433, "select 1")
	b.startSyncPostgres("2gb", "")

	volume, plain := client("pgbench", b.owner, 5432), client("pgbench", b.owner, 5433)
	b.shell("%s -i -s 8 -q 2>/dev/null; %s -i -s 8 -q 2>/dev/null", volume, plain)
	for _, clients := range []int{1, 8} {
		rate := func(pgbench string) float64 {
			return number(`tps = ([\d.]+)`, b.shell("%s -n -c %d -T %.0f", pgbench, clients, period.Seconds()))
		}
		for range *rounds {
			b.results.add(fmt.Sprintf("hosts_1_pgbench_%d_vs_plain_ratio", clients), rate(volume)/rate(plain))
		}
	}
}

// syncLink measures how much of the link a large file uses, if the disks are faster than the link.
func (b *bench) syncLink() {
	volume := b.syncData()
	b.writeTaskInput()

	for range *rounds {
		bitsPerSecond := 8 * (largeWriteMiB << 20) / b.runTask(largeWrite, volume)
		b.results.add("sync_write_vs_link_ratio", bitsPerSecond/linkBitsPerSecond)
	}
}

// setPolicy gives all hosts a helper's policy, and the time to read it.
func (b *bench) setPolicy(helper, text string) {
	for cell := range b.Cells {
		check(b.WriteHelperPolicy(cell, helper, text))
	}
	time.Sleep(3 * time.Second)
}

// syncUpload measures SQLite's longest commit beside an upload to the same volume: after five periods of rewriting, after as much
// rest, and without the limit on unwritten data.
func (b *bench) syncUpload() {
	const uploadMiB, tableMiB = 512, 48
	volume := b.syncData()
	writeRandom(filepath.Join(b.Directory, "upload"), uploadMiB<<20, 0)
	b.shell("sqlite3 %s/db 'create table t (pad)'", volume)
	prefix := fmt.Sprintf("hosts_%d_", len(b.Cells))

	upload := func(name string) {
		took := make(chan float64, 1)
		go func() {
			took <- seconds(func() { b.shell("dd if=upload of=%s/upload bs=1M conv=fsync status=none", volume) })
		}()

		var longest float64
		for len(took) == 0 {
			time.Sleep(100 * time.Millisecond)
			longest = max(longest, seconds(func() { b.shell("sqlite3 %s/db 'insert into t values (randomblob(200))'", volume) }))
		}

		b.results.add(prefix+name+"_longest_commit_s", longest)
		b.results.add(prefix+name+"_mib_s", uploadMiB/<-took)
		b.shell("rm %s/upload; sync -f %[1]s", volume)
	}
	rewrite := func(name string, duration time.Duration) {
		var mib float64
		for began := time.Now(); time.Since(began) < duration; mib += tableMiB {
			b.shell("dd if=upload of=%s/table bs=1M count=%d conv=notrunc status=none", volume, tableMiB)
		}
		b.results.add(prefix+name+"_mib_s", mib/duration.Seconds())
	}

	for range *rounds {
		b.setPolicy("mountd", cluster.SyncPolicy)
		rewrite("rewrite", 5**period)
		upload("upload_after_rewriting")
		time.Sleep(5 * *period)
		upload("upload_after_rest")

		b.setPolicy("mountd", cluster.SyncPolicy+"dirty_limit 0\n")
		rewrite("rewrite_unlimited", *period)
		upload("upload_unlimited")
	}
}

// syncCompression measures the bytes of a pgbench transaction after a snapshot, including its share of a checkpoint.
func (b *bench) syncCompression() {
	const clients, transactions = 8, 12_000
	b.startSyncPostgres("4gb", "")
	pgbench, psql := client("pgbench", b.owner, 5432), client("psql", b.owner, 5432)
	b.shell("%s -i -s 20 -q 2>/dev/null; %s -qc checkpoint", pgbench, psql)

	for range *rounds {
		for _, setting := range []string{"false", "true"} {
			b.setPolicy("blockd", "compression "+setting+"\n")
			b.colloid("volumes snapshot db")

			var output string
			written, sent := b.traffic(func() {
				output = b.shell("%s -n -c %d -t %d; %s -qc checkpoint", pgbench, clients, transactions/clients, psql)
			})

			name := "sync_compression_" + setting
			b.results.add(name+"_tps", number(`tps = ([\d.]+)`, output))
			b.results.add(name+"_disk_kib_per_transaction", written/1024/transactions)
			b.results.add(name+"_sent_kib_per_transaction", sent/1024/transactions)
		}
	}
}
