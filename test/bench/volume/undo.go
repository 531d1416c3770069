package main

import (
	"context"
	"encoding/json"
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
	chunkStore  mechanism = "chunks"
	undoLog     mechanism = "undo"
)

var undoClients = []int{1, 8}

func resultName(m mechanism, what string, clients int) string {
	return fmt.Sprintf("sync_undo_%s_%s_%d", m, what, clients)
}

// compareMechanisms runs pgbench with each mechanism in turn. Each gets a new cluster, so that none inherits another's background work.
func compareMechanisms(ctx context.Context, binaries string, results samples) {
	order := []mechanism{noSnapshots, undoLog, chunkStore}
	for round := range *rounds {
		for _, m := range order {
			log.Printf("round %d: %s", round+1, m)
			p := part{name: "sync-undo", run: func(b *bench) { b.pgbenchWith(m) }, configure: m.configure}
			measure(ctx, binaries, p, results)
		}
		slices.Reverse(order)

		for _, clients := range undoClients {
			for _, what := range []string{"tps", "p99_ms"} {
				for _, other := range []mechanism{noSnapshots, chunkStore} {
					ratio := results[resultName(undoLog, what, clients)][round] / results[resultName(other, what, clients)][round]
					results.add(resultName("vs_"+other, strings.TrimSuffix(what, "_ms")+"_ratio", clients), ratio)
				}
			}
		}
	}
}

func (m mechanism) configure(options *cluster.Options) {
	if m == undoLog {
		options.HelperPolicies["blockd"] = cluster.UndoLogPolicy
	}

	// The replicas and the chunk store share one disk, as on a real host.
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
	b.startRecyclingPostgres(m)
	for _, clients := range undoClients {
		b.runWithSnapshots(m, clients)
	}
}

// startRecyclingPostgres returns once PostgreSQL overwrites old segments of its WAL. Writing new ones would cost an undo log nothing.
func (b *bench) startRecyclingPostgres(m mechanism) {
	every := time.Hour
	if m == chunkStore {
		every = *snapshotInterval
	}

	// Checkpoints keep their default relation to snapshots, as far as PostgreSQL allows.
	segments := max(4, *scale)
	options := fmt.Sprintf("-c min_wal_size=%dMB -c max_wal_size=%[1]dMB -c checkpoint_timeout=%.0f", 16*segments,
		max(30, snapshotInterval.Seconds()))

	check(cluster.WaitSyncCells(b.ctx, b.Cells))
	b.apply("stateful db { %s; replication sync; volume data /data size=4gb keep=255 every=%.0fs }",
		postgresProcess(5432, initDatabase, options), every.Seconds())
	b.awaitPostgres(5432, "create table if not exists t (n int)")
	b.shell("%s -i -s %d -q 2>/dev/null", client("pgbench", b.owner, 5432), *scale)

	const recycled = "select count(*) from pg_ls_waldir() where name > pg_walfile_name(pg_current_wal_lsn())"
	for number(`(\d+)`, b.sql(recycled)) < float64(segments/2) {
		for range segments {
			b.sql("insert into t values (0); select pg_switch_wal()")
		}
		b.sql("checkpoint")
	}

	// The chunk store's first snapshot copies everything, which is not what is being compared.
	if m == chunkStore {
		b.colloid("volumes snapshot db")
	}
	b.owner = must(cluster.WaitVolume(b.ctx, b.Running(), "db-0", "ok"))
}

func (b *bench) sql(statement string) string {
	return b.shell("%s -Atc %q", client("psql", b.owner, 5432), statement)
}

func (b *bench) askUndoLog(action holder.SnapshotAction, id uint64) holder.SnapshotReply {
	return must(holder.RequestSnapshots(filepath.Join(b.owner.Directory, "blockd"), "db-0", holder.SnapshotRequest{Action: action, ID: id}))
}

// rotateUndoLog takes a snapshot. It keeps the oldest one and the newest, so that the collector has to move records.
func (b *bench) rotateUndoLog() {
	b.shell("sync -f %s/mountd/groups/db-0/live", b.owner.Directory) // as for the chunk store
	b.askUndoLog(holder.TakeSnapshot, 0)
	if all := b.askUndoLog(holder.ListSnapshots, 0).Snapshots; len(all) > 2 {
		b.askUndoLog(holder.DeleteSnapshot, all[1].ID)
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
	var before holder.SnapshotReply
	if m == undoLog {
		b.rotateUndoLog()
		before = b.askUndoLog(holder.ListSnapshots, 0)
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
	add("chunk_snapshots", b.chunkSnapshotsSince(began))
	if m == undoLog {
		after := b.askUndoLog(holder.ListSnapshots, 0)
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

// chunkSnapshotsSince counts the snapshots in the chunk store, which lengthens their interval if they cost too much.
func (b *bench) chunkSnapshotsSince(began time.Time) (count float64) {
	var history struct{ Snapshots []struct{ Time time.Time } }
	check(json.Unmarshal([]byte(b.colloid("volumes history db -o json")), &history))
	for _, s := range history.Snapshots {
		if s.Time.After(began) {
			count++
		}
	}
	return count
}
