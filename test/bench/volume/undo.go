package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/diskbudget"
	"colloid.net/test/cluster"
	"colloid.net/volumed/holder"
)

var (
	snapshotInterval = flag.Duration("snapshot-interval", 30*time.Second, "time between two snapshots in sync-undo; a run lasts 3.5 of them")
	scale            = flag.Int("scale", 20, "pgbench's scale factor in sync-undo")
)

// limitedDisk is a slowDisk with the limits of a cloud's basic volume.
var limitedDisk = cluster.Latency{Read: slowDisk.Read, Flush: slowDisk.Flush, BytesPerSecond: 125e6, OperationsPerSecond: 3000}

// A mechanism keeps the snapshots of a synchronous volume.
type mechanism string

const (
	noSnapshots mechanism = "none"
	undoLog     mechanism = "undo"
)

var undoClients = []int{1, 8}

func resultName(m mechanism, what string, clients int) string {
	return fmt.Sprintf("sync_undo_%s_%s_%d", m, what, clients)
}

// compareMechanisms runs pgbench with each mechanism in turn. Each gets a new cluster, so that none inherits another's background work.
func compareMechanisms(ctx context.Context, binaries string, results samples) {
	order := []mechanism{noSnapshots, undoLog}
	for round := range *rounds {
		for _, m := range order {
			log.Printf("round %d: %s", round+1, m)
			p := part{name: "sync-undo", run: func(b *bench) { b.pgbenchWith(m) }, configure: useLimitedDisks}
			measure(ctx, binaries, p, results)
		}
		slices.Reverse(order)

		for _, clients := range undoClients {
			for _, what := range []string{"tps", "p99_ms"} {
				ratio := results[resultName(undoLog, what, clients)][round] / results[resultName(noSnapshots, what, clients)][round]
				results.add(resultName("vs_"+noSnapshots, strings.TrimSuffix(what, "_ms")+"_ratio", clients), ratio)
			}
		}
	}
}

func useLimitedDisks(options *cluster.Options) {
	options.Prepare = func(c *cluster.Cluster) error {
		for _, cell := range c.Cells {
			check(cell.MountSlowDisk("limited", limitedDisk))
			for _, name := range []string{"blockd", "volumed"} {
				source, target := filepath.Join(cell.Directory, "limited", name), filepath.Join(cell.Directory, name)
				check(os.Mkdir(source, 0o755), os.MkdirAll(target, 0o755))
				check(unix.Mount(source, target, "", unix.MS_BIND, ""))
			}
		}
		return nil
	}
}

func (b *bench) pgbenchWith(m mechanism) {
	b.startRecyclingPostgres()
	for _, clients := range undoClients {
		b.runWithSnapshots(m, clients)
	}
}

// startRecyclingPostgres returns once PostgreSQL overwrites old segments of its WAL. Writing new ones would cost an undo log nothing.
func (b *bench) startRecyclingPostgres() {
	// Checkpoints keep their default relation to snapshots, as far as PostgreSQL allows.
	segments := max(4, *scale)
	options := fmt.Sprintf("-c min_wal_size=%dMB -c max_wal_size=%[1]dMB -c checkpoint_timeout=%.0f", 16*segments,
		max(30, snapshotInterval.Seconds()))

	check(cluster.WaitSyncCells(b.ctx, b.Cells))
	b.apply("stateful db { %s; replication sync; volume data /data size=4gb keep=64 every=1h }",
		postgresProcess(5432, initDatabase, options))
	b.awaitPostgres(5432, "create table if not exists t (n int)")
	b.shell("%s -i -s %d -q 2>/dev/null", client("pgbench", b.owner, 5432), *scale)

	const recycled = "select count(*) from pg_ls_waldir() where name > pg_walfile_name(pg_current_wal_lsn())"
	for number(`(\d+)`, b.sql(recycled)) < float64(segments/2) {
		for range segments {
			b.sql("insert into t values (0); select pg_switch_wal()")
		}
		b.sql("checkpoint")
	}

	b.owner = must(cluster.WaitVolume(b.ctx, b.Running(), "db-0", "ok"))
}

func (b *bench) sql(statement string) string {
	return b.shell("%s -Atc %q", client("psql", b.owner, 5432), statement)
}

func (b *bench) listUndoLog() holder.Listing {
	s := must(holder.OpenSession(b.ctx, filepath.Join(b.owner.Directory, "mountd"), "db-0"))
	defer s.Close()
	return must(s.List())
}

// rotateUndoLog takes a snapshot. It keeps the oldest one and the newest, so that the collector has to move records.
func (b *bench) rotateUndoLog() {
	b.colloid("volumes snapshot db")
	if all := b.listUndoLog().Snapshots; len(all) > 2 {
		b.colloid(fmt.Sprintf("volumes rm-snapshot db %016x", all[1].ID))
	}
}

// evictImages drops the data of all replicas from the page cache, as if it were much larger than the memory.
func (b *bench) evictImages() {
	for _, cell := range b.Cells {
		for _, name := range []string{"image", "history"} {
			file := must(os.Open(filepath.Join(cell.Directory, "blockd/groups/db-0", name)))
			check(unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED), file.Close())
		}
	}
}

func (b *bench) runWithSnapshots(m mechanism, clients int) {
	add := func(what string, value float64) { b.results.add(resultName(m, what, clients), value) }
	var before holder.Listing
	if m == undoLog {
		b.rotateUndoLog()
		before = b.listUndoLog()
	}

	b.evictImages()
	began, length := time.Now(), *snapshotInterval*7/2
	isDone := make(chan bool, 1)
	go func() {
		isDone <- b.succeeds(fmt.Sprintf("rm -f latency.*; %s -n -c %d -T %.0f -l --log-prefix=latency >pgbench.out",
			client("pgbench", b.owner, 5432), clients, length.Seconds()))
	}()

	// A block is saved once in an interval, so a few evictions in each make all those reads go to the disk.
	taken := 0
	for ticks := time.Tick(*snapshotInterval / 6); len(isDone) == 0; <-ticks {
		b.evictImages()
		if m == undoLog && time.Since(began) >= time.Duration(taken+1)**snapshotInterval {
			b.rotateUndoLog()
			taken++
		}
	}
	if !<-isDone {
		log.Panic("pgbench has failed")
	}

	add("tps", number(`tps = ([\d.]+)`, b.shell("cat pgbench.out")))
	add("p99_ms", b.latencyPercentile(99))
	if m == undoLog {
		after := b.listUndoLog()
		add("snapshots", float64(taken))
		add("collections", float64(after.Collections-before.Collections))
		add("moved_mib", float64(after.Moved-before.Moved)/(1<<20))
		add("history_mib", float64(diskbudget.Allocated(filepath.Join(b.owner.Directory, "blockd/groups/db-0/history")))/(1<<20))
	}
}

// latencyPercentile returns a percentile of the last run's latencies, in milliseconds.
func (b *bench) latencyPercentile(percent int) float64 {
	var microseconds []int
	for line := range strings.Lines(b.shell("cat latency.*")) {
		microseconds = append(microseconds, must(strconv.Atoi(strings.Fields(line)[2])))
	}

	slices.Sort(microseconds)
	return float64(microseconds[len(microseconds)*percent/100]) / 1000
}
