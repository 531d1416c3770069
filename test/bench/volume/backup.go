package main

import (
	"crypto/rand"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

var every = flag.Duration("every", 5*time.Minute, "interval of snapshots and backups in sync-backup-pgbench, whose runs take two")

// backUpTo gives the first cell a destination, and makes a full backup.
func (b *bench) backUpTo(directory string, every time.Duration) {
	check(os.Chmod(directory, 0o777))
	policy := fmt.Sprintf("destination %s\npassword bench\nevery %.0fs\n", directory, every.Seconds())
	check(b.WriteHelperPolicy(0, "backup", policy))
	b.colloid("backups now --full")
}

// sizeOf returns the MiB in a repository, once its unit is idle.
func (b *bench) sizeOf(directory string) float64 {
	for must(b.Cells[0].Status(b.ctx)).Backups[0].State != api.BackupIdle {
		time.Sleep(time.Second)
	}
	return number(`(\d+)`, b.shell("du -sb --exclude=locks %s", directory)) / (1 << 20)
}

// syncBackup measures what a backup reads and uploads after 100 pages of 1 GiB have changed.
func (b *bench) syncBackup() {
	const size, page, pages = 1 << 30, 8192, 100
	table := must(os.OpenFile(b.syncTable(1, size), os.O_WRONLY, 0))
	defer table.Close()

	destination := must(os.MkdirTemp("", "colloid-backups-"))
	defer os.RemoveAll(destination)
	b.backUpTo(destination, 24*time.Hour)

	for round := range *rounds {
		for i := range int64(pages) {
			content := make([]byte, page)
			rand.Read(content)
			must(table.WriteAt(content, (size/page/pages*i+int64(round))*page))
		}
		check(table.Sync())

		stored := b.sizeOf(destination)
		device := b.ioCounter("blockd", "rchar")
		var read float64
		b.results.add("sync_backup_s", seconds(func() {
			b.colloid("backups now")
			read = b.ioCounter("blockd", "rchar") - device
		}))

		var backups []api.Backup
		check(json.Unmarshal([]byte(b.colloid("backups ls -o json")), &backups))
		b.results.add("sync_backup_blockd_read_mib", read)
		b.results.add("sync_backup_difference_mib", float64(backups[0].Volumes[0].Added)/(1<<20))
		b.results.add("sync_backup_uploaded_mib", b.sizeOf(destination)-stored)
	}
}

// watchBackupAge samples the age of a volume's newest off-site state. stop returns the highest.
func (b *bench) watchBackupAge(name string) (stop func() time.Duration) {
	result := make(chan time.Duration)
	go func() {
		var oldest time.Duration
		for {
			select {
			case result <- oldest:
				return
			case <-time.After(2 * time.Second):
			}

			for _, v := range must(b.Cells[0].Status(b.ctx)).Volumes {
				if v.Name == name {
					oldest = max(oldest, time.Since(v.LastBackup))
				}
			}
		}
	}()
	return func() time.Duration { return <-result }
}

// syncBackupPgbench compares pgbench on 1 GiB, beside nineteen idle databases, with and without snapshots and backups.
func (b *bench) syncBackupPgbench() {
	const idle = 19
	deploy := func(every time.Duration) {
		var file string
		for i := range 1 + idle {
			file += fmt.Sprintf("stateful db%d { %s; replication sync; volume data /data every=%.0fs }\n", i,
				postgresProcess(5432+i, initDatabase, ""), every.Seconds())
		}
		b.apply("%s", file)
	}

	check(cluster.WaitSyncCells(b.ctx, b.Cells))
	deploy(time.Hour)
	for i := idle; i >= 0; i-- {
		b.awaitPostgres(5432+i, "select 1")
	}

	b.shell("%s -i -s 68 -q 2>/dev/null", client("pgbench", b.owner, 5432))
	run := func() float64 {
		return number(`tps = ([\d.]+)`, b.shell("%s -n -c 8 -P 1 -T %.0f 2>progress", client("pgbench", b.owner, 5432), 2*every.Seconds()))
	}
	without := run()
	report("sync_backup_pgbench_slowest_without_ratio", b.slowestRate()/without)

	destination := must(os.MkdirTemp("", "colloid-backups-"))
	defer os.RemoveAll(destination)
	b.backUpTo(destination, *every)

	deploy(*every)

	var with float64
	stored := must(os.ReadDir(filepath.Join(destination, "snapshots")))
	before := number(`(\d+)`, b.shell("du -sb --exclude=locks %s", destination)) / (1 << 20)
	stopWatching := b.watchBackupAge("db0-0")
	duration := seconds(func() { with = run() })
	oldest := stopWatching()
	uploaded := b.sizeOf(destination) - before

	report("sync_backup_pgbench_ratio", with/without)
	report("sync_backup_pgbench_slowest_ratio", b.slowestRate()/without)
	report("sync_backup_pgbench_age_max_s", oldest.Seconds())
	report("sync_backup_pgbench_uploaded_mib_per_hour", uploaded*3600/duration)
	report("sync_backup_pgbench_restic_snapshots", float64(len(must(os.ReadDir(filepath.Join(destination, "snapshots"))))-len(stored)))
}

// slowestRate returns the transactions a second in the slowest 30 s of pgbench's file "progress".
func (b *bench) slowestRate() float64 {
	const window = 30
	totals := []float64{0}
	for line := range strings.Lines(b.shell("grep ^progress: progress")) {
		totals = append(totals, totals[len(totals)-1]+number(`([\d.]+) tps`, line))
	}

	slowest := totals[len(totals)-1]
	for end := window; end < len(totals); end++ {
		slowest = min(slowest, totals[end]-totals[end-window])
	}
	return slowest / window
}
