package main

import (
	"context"
	"fmt"
	"log"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"colloid.net/test/cluster"
)

func postgresBinaries() string { return must(filepath.Glob("/usr/lib/postgresql/*/bin"))[0] }

// client returns the start of a command line that runs a PostgreSQL client against a cell. It avoids Debian's wrapper,
// a Perl script that takes longer than the client.
func client(program string, cell *cluster.Cell, port int) string {
	return fmt.Sprintf("PGCONNECT_TIMEOUT=2 PGDATABASE=postgres nsenter --net=network/switch %s/%s -U postgres -h %s -p %d",
		postgresBinaries(), program, cell.Address, port)
}

// succeeds runs a shell command and discards its output.
func (b *bench) succeeds(script string) bool {
	command := exec.CommandContext(b.ctx, "sh", "-c", script)
	command.Dir = b.Directory
	return command.Run() == nil
}

// awaitPostgres makes the first cell that accepts a statement the owner.
func (b *bench) awaitPostgres(port int, statement string) {
	check(cluster.WaitFor(b.ctx, 2*time.Minute, "PostgreSQL", func(context.Context) error {
		for _, b.owner = range b.Running() {
			if b.succeeds(fmt.Sprintf("%s -c %q", client("psql", b.owner, port), statement)) {
				return nil
			}
		}
		return os.ErrNotExist
	}))
}

// postgresProcess returns the settings of a workload that runs PostgreSQL in data/pg, after a command that creates it.
func postgresProcess(port int, create, options string) string {
	script := fmt.Sprintf("PATH=%s:$PATH; test -e data/pg/PG_VERSION || { %s; } && exec postgres -D data/pg -h 0.0.0.0 -p %d -k '' %s",
		postgresBinaries(), create, port, options)
	return fmt.Sprintf("process /usr/bin/dash; args -c %q; port %d; stop_signal SIGINT", script, port)
}

const initDatabase = "initdb -U postgres -D data/pg && " +
	"printf 'host all all all trust\\nhost replication all all trust\\n' >>data/pg/pg_hba.conf && sync -f data/pg"

func (b *bench) startSyncPostgres(size, settings string) {
	check(cluster.WaitSyncCells(b.ctx, b.Cells))
	b.apply("stateful db { %s; replication sync; volume data /data size=%s; %s }",
		postgresProcess(5432, initDatabase, ""), size, settings)
	b.awaitPostgres(5432, "create table if not exists t (n int)")
}

// syncPgbench compares a synchronous volume with PostgreSQL's own quorum replication to two standbys. The runs alternate,
// and each includes a checkpoint.
func (b *bench) syncPgbench(disk string) {
	b.apply("stateful primary { %s }", postgresProcess(5433, initDatabase, "-c 'synchronous_standby_names=ANY 1 (*)'"))
	b.awaitPostgres(5433, "select 1")
	primary := b.owner
	copyPrimary := fmt.Sprintf("rm -rf data/pg; pg_basebackup -c fast -R -U postgres -h %s -p 5433 -D data/pg", primary.Address)
	b.apply("spread standby { %s; replicas 2 }", postgresProcess(5434, copyPrimary, ""))
	b.awaitPostgres(5433, "select 1 / (count(*) / 2) from pg_stat_replication where sync_state = 'quorum'")
	b.startSyncPostgres("2gb", "")

	servers := []struct {
		name string
		cell *cluster.Cell
		port int
	}{{"sync", b.owner, 5432}, {"postgres_quorum", primary, 5433}}

	for _, s := range servers {
		b.shell("%s -i -s 8 -q 2>/dev/null", client("pgbench", s.cell, s.port))
	}

	worst := math.Inf(1)
	for _, clients := range []int{1, 8} {
		ratio := fmt.Sprintf("sync_vs_postgres_%s_ratio_%d", disk, clients)
		for range *rounds {
			var rates [2]float64
			for i, s := range servers {
				output := b.shell("(sleep %.1f; %s -qc checkpoint) & %s -n -c %d -T %.0f; wait", 0.4*period.Seconds(),
					client("psql", s.cell, s.port), client("pgbench", s.cell, s.port), clients, period.Seconds())
				rates[i] = number(`tps = ([\d.]+)`, output)
				b.results.add(fmt.Sprintf("%s_%s_tps_%d", s.name, disk, clients), rates[i])
			}
			b.results.add(ratio, rates[0]/rates[1])
		}

		worst = min(worst, b.results.median(ratio))
	}

	report(fmt.Sprintf("sync_vs_postgres_%s_ratio", disk), worst)
}

// syncFailover kills the owner of a volume with some gigabytes of other data while a client commits.
func (b *bench) syncFailover(name, settings string, gigabytes int) {
	b.startSyncPostgres(fmt.Sprint(gigabytes+1, "gb"), settings)
	if gigabytes > 0 {
		ballast := filepath.Join(b.owner.Directory, "mountd/groups/db-0/live/data/ballast")
		size := int64(gigabytes) * gigabyte
		report("sync_write_mb_s", float64(size)/1e6/(seconds(func() { writeRandom(ballast, size, 0) })-2))
	}

	lost := 0.0
	for round := range *rounds {
		b.owner = must(cluster.WaitVolume(b.ctx, b.Running(), "db-0", "ok"))
		old := b.owner
		time.Sleep(*period) // the failure detector is slower for a cell that has just joined
		b.shell("(seq 1000000 | sed 's/.*/insert into t values (%d);/' | timeout 20 sh -c '%s' >commits-%[1]d 2>&1 &); sleep 2",
			round+1, client("psql", old, 5432))
		killed := time.Now()
		check(old.PowerOff())
		b.awaitPostgres(5432, "insert into t values (0)")
		b.results.add(name+"_s", time.Since(killed).Seconds())

		// The rest of the time is PostgreSQL's crash recovery.
		started := b.shell("%s -Atc 'select extract(epoch from pg_postmaster_start_time())'", client("psql", b.owner, 5432))
		b.results.add(name+"_postgres_started_s", number(`([\d.]+)`, started)-float64(killed.UnixMilli())/1000)
		acknowledged := number(`(\d+)`, b.shell("grep -c '^INSERT' commits-%d", round+1))
		present := number(`(\d+)`, b.shell("%s -Atc 'select count(*) from t where n = %d'", client("psql", b.owner, 5432), round+1))
		lost += max(0, acknowledged-present)
		check(old.PowerOn(b.ctx))
	}

	report(name+"_lost_commits", lost)
}

// syncBusyFailover kills the owner after two minutes of pgbench, so that PostgreSQL has a long log to recover.
func (b *bench) syncBusyFailover() {
	b.startSyncPostgres("8gb", "")
	b.shell("%s -i -s 8 -q 2>/dev/null", client("pgbench", b.owner, 5432))
	for range *rounds {
		old := must(cluster.WaitVolume(b.ctx, b.Running(), "db-0", "ok"))
		b.shell("%s -qc checkpoint; %s -n -c 8 -T 120", client("psql", old, 5432), client("pgbench", old, 5432))
		b.results.add("sync_failover_busy_s", seconds(func() {
			check(old.PowerOff())
			b.awaitPostgres(5432, "insert into t values (0)")
		}))
		check(old.PowerOn(b.ctx))
	}
}

// syncIdle measures what twenty idle volumes cost, and then how long a restart of blockd delays a write.
func (b *bench) syncIdle() {
	const volumes = 20
	check(cluster.WaitSyncCells(b.ctx, b.Cells))
	var file strings.Builder
	for i := range volumes {
		fmt.Fprintf(&file, "stateful v%d { process %s; port %d; replication sync; volume data /data }\n", i,
			b.Program("hello"), port+i)
	}

	b.apply("%s", file.String())
	for i := volumes - 1; i >= 0; i-- {
		b.owner = must(cluster.WaitVolume(b.ctx, b.Running(), fmt.Sprintf("v%d-0", i), "ok"))
	}

	// Each volume has had some churn, and the time to give its space back.
	b.shell("for data in cell-*/mountd/groups/*/live/data; do head -c 64M /dev/urandom >$data/churn; sync $data/churn; rm $data/churn; done")
	time.Sleep(90 * time.Second)
	for range *rounds {
		b.measureIdle()
	}

	var kib float64
	for _, cell := range b.Cells {
		kib = max(kib, number(`(\d+)\stotal`, b.shell("du -skc --exclude=.reserve %s/blockd %[1]s/volumed", cell.Directory)))
	}
	report("sync_idle_disk_gib", kib/(1<<20))

	must(b.owner.SignalProgram("blockd", syscall.SIGUSR2))
	var slowest float64
	for start := time.Now(); time.Since(start) < 10*time.Second; time.Sleep(5 * time.Millisecond) {
		slowest = max(slowest, seconds(func() { b.awaitAnswer([]*cluster.Cell{b.owner}) }))
	}

	report("sync_upgrade_pause_s", slowest)
}

// measureIdle records the usage of the busiest cell in one period.
func (b *bench) measureIdle() {
	before := map[*cluster.Cell]float64{}
	for _, cell := range b.Cells {
		before[cell], _ = syncUsage(cell)
	}
	time.Sleep(*period)

	var busiest, largest float64
	for _, cell := range b.Cells {
		cpu, megabytes := syncUsage(cell)
		busiest = max(busiest, cpu-before[cell])
		largest = max(largest, megabytes)
	}

	b.results.add("sync_idle_cpu_percent", 100*busiest/period.Seconds())
	b.results.add("sync_idle_mb", largest)
}

// syncUsage returns the CPU seconds and the proportional memory of a cell's blockd, mountd and holders.
func syncUsage(cell *cluster.Cell) (cpu, megabytes float64) {
	for _, pid := range cell.Processes() {
		path, _ := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid))
		if !slices.Contains([]string{"blockd", "mountd"}, filepath.Base(path)) {
			continue
		}

		for _, thread := range must(filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", pid))) {
			cpu += number(`(\d+)`, string(must(os.ReadFile(thread)))) / 1e9
		}
		megabytes += number(`Pss:\s*(\d+)`, string(must(os.ReadFile(fmt.Sprintf("/proc/%d/smaps_rollup", pid))))) * 1024 / 1e6
	}

	if megabytes == 0 {
		log.Panic("blockd is not running")
	}

	return cpu, megabytes
}
