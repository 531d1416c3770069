package main

import (
	"crypto/rand"
	"flag"
	"fmt"
	"os"
	"strings"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

var (
	every       = flag.Duration("every", 5*time.Minute, "interval of snapshots and backups in sync-backup-pgbench, and the length of each run")
	idle        = flag.Int("idle", 19, "idle databases in sync-backup-pgbench")
	backupScale = flag.Int("backup-scale", 68, "size of the database in sync-backup-pgbench, in units of 15 MiB")
)

// backUpTo gives the first cell a destination, and makes a full backup.
func (b *bench) backUpTo(directory string, every time.Duration) {
	check(os.Chmod(directory, 0o777))
	b.scheduleBackups(directory, every)
	b.colloid("backups now --full")
}

func (b *bench) scheduleBackups(directory string, every time.Duration) {
	policy := fmt.Sprintf("destination %s\npassword bench\nevery %.0fs\n", directory, every.Seconds())
	check(b.WriteHelperPolicy(0, "backup", policy))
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

		b.results.add("sync_backup_blockd_read_mib", read)
		b.results.add("sync_backup_difference_mib", float64(b.newestBackup().Volumes[0].Added)/(1<<20))
		b.results.add("sync_backup_uploaded_mib", b.sizeOf(destination)-stored)
	}
}

// syncBackupPgbench compares pgbench, beside some idle databases, with and without snapshots and backups. The runs alternate.
func (b *bench) syncBackupPgbench() {
	deploy := func(every time.Duration) {
		var file string
		for i := range 1 + *idle {
			file += fmt.Sprintf("stateful db%d { %s; replication sync; volume data /data every=%.0fs }\n", i,
				postgresProcess(5432+i, initDatabase, ""), every.Seconds())
		}
		b.apply("%s", file)
	}

	check(cluster.WaitSyncCells(b.ctx, b.Cells))
	deploy(time.Hour)
	for i := *idle; i >= 0; i-- {
		b.awaitPostgres(5432+i, "select 1")
	}

	pgbench := client("pgbench", b.owner, 5432)
	b.shell("%s -i -s %d -q 2>/dev/null", pgbench, *backupScale)

	destination := must(os.MkdirTemp("", "colloid-backups-"))
	defer os.RemoveAll(destination)
	b.backUpTo(destination, time.Hour)

	// A new repository is checked at once, its volumes within a minute, and its chains after the first incremental backup.
	b.shell("%s -n -T 5", pgbench)
	b.colloid("backups now")
	b.colloid("backups verify")
	time.Sleep(90 * time.Second)
	b.sizeOf(destination)

	run := func(interval time.Duration) (mean, slowest float64) {
		b.scheduleBackups(destination, interval)
		deploy(interval)
		b.awaitPostgres(5432, "checkpoint")
		output := b.shell("%s -n -c 8 -P 1 -T %.0f 2>progress", client("pgbench", b.owner, 5432), every.Seconds())
		return number(`tps = ([\d.]+)`, output), b.slowestRate()
	}

	// A backup is due as soon as a run with backups begins, and uploads what the run before has written.
	for range *rounds {
		without, slowestWithout := run(time.Hour)
		before := b.sizeOf(destination)
		with, slowestWith := run(*every)

		b.scheduleBackups(destination, time.Hour)
		b.results.add("sync_backup_pgbench_uploaded_mib", b.sizeOf(destination)-before)
		b.results.add("sync_backup_pgbench_tps", with)
		b.results.add("sync_backup_pgbench_ratio", with/without)
		b.results.add("sync_backup_pgbench_slowest_ratio", slowestWith/slowestWithout)
		b.colloid("backups now")
	}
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
