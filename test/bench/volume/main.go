// Command volume measures replicated volumes on cells of this machine, beside rsync and restic. It needs root.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"log"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"colloid.net/test/cluster"
)

const (
	port     = 18080
	gigabyte = 1_000_000_000
	inserted = 50_000_000
)

// part is a measurement on a cluster of its own.
type part struct {
	name      string
	run       func(*bench)
	slowDisks bool
	repeated  bool // each round needs a new cluster

	configure func(*cluster.Options) // may be nil
	// compare takes the place of run for a part that starts its own clusters. That takes long, so it runs only if -only names it.
	compare func(ctx context.Context, binaries string, results samples)
}

var parts = []part{
	{name: "transfer", run: (*bench).transfer},
	{name: "replicate", run: (*bench).replicate, repeated: true},
	{name: "pgbench", run: (*bench).pgbench},
	{name: "files", run: (*bench).files},
	{name: "large", run: (*bench).large},
	{name: "sync-pgbench", run: func(b *bench) { b.syncPgbench("shared_disk") }},
	{name: "sync-pgbench-slow", run: func(b *bench) { b.syncPgbench("slow_disk") }, slowDisks: true},
	{name: "sync-commit", run: (*bench).syncCommit},
	{name: "sync-read", run: (*bench).syncRead, slowDisks: true},
	{name: "sync-snapshot", run: (*bench).syncSnapshot},
	{name: "sync-backup", run: (*bench).syncBackup},
	{name: "sync-backup-restic", run: (*bench).syncBesideRestic, configure: oneHostWithFastDisk, repeated: true},
	{name: "sync-backup-pgbench", run: (*bench).syncBackupPgbench, configure: rentedHosts(3)},
	{name: "sync-failover", run: func(b *bench) { b.syncFailover("sync_failover", "failover_after 2s", 0) }},
	{name: "sync-failover-default", run: func(b *bench) { b.syncFailover("sync_failover_default", "", 0) }},
	{name: "sync-failover-full", run: func(b *bench) { b.syncFailover("sync_failover_full", "failover_after 2s", *gigabytes) }},
	{name: "sync-failover-busy", run: (*bench).syncBusyFailover},
	{name: "sync-slow-owner", run: (*bench).syncSlowOwner},
	{name: "sync-slow-link", run: (*bench).syncSlowLink},
	{name: "sync-local", run: (*bench).syncBesideLocal},
	{name: "sync-hosts-1", run: (*bench).syncOnRentedHosts, configure: rentedHosts(1)},
	{name: "sync-lived", run: (*bench).syncAfterDeletion, configure: rentedHosts(1)},
	{name: "sync-hosts-1-pgbench", run: (*bench).syncPgbenchOnOneHost, configure: oneRentedHost},
	{name: "sync-fast-disk", run: (*bench).syncOnRentedHosts, configure: oneHostWithFastDisk},
	{name: "sync-fast-disk-pgbench", run: (*bench).syncPgbenchOnOneHost, configure: oneHostWithFastDisk},
	{name: "sync-hosts-2", run: (*bench).syncOnRentedHosts, configure: rentedHosts(2)},
	{name: "sync-hosts-3", run: (*bench).syncOnRentedHosts, configure: rentedHosts(3)},
	{name: "sync-link", run: (*bench).syncLink, configure: twoHostsWithFastDisks},
	{name: "sync-upload-1", run: (*bench).syncUpload, configure: rentedHosts(1)},
	{name: "sync-upload-3", run: (*bench).syncUpload, configure: rentedHosts(3)},
	{name: "sync-compression", run: (*bench).syncCompression, configure: rentedHosts(3)},
	{name: "sync-space", run: (*bench).syncSpace},
	{name: "sync-idle", run: (*bench).syncIdle},
	{name: "real-size", compare: measureRealSize},
	{name: "sync-undo", compare: compareMechanisms},
}

var (
	rounds    = flag.Int("rounds", 5, "runs of which replicate and the sync parts report the median")
	period    = flag.Duration("period", 12*time.Second, "length of a run in sync-pgbench and sync-idle, and of the rest before a failover")
	gigabytes = flag.Int("gigabytes", 10, "data in the volume for sync-failover-full")
)

func main() {
	cluster.RunKeeper()
	binaries := flag.String("bin", "../../bin", "directory with the binaries")
	var names []string
	for _, part := range parts {
		names = append(names, part.name)
	}

	only := flag.String("only", "", "run only these parts, with commas between them: "+strings.Join(names, ", "))
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	for _, part := range parts {
		isDefault := *only == "" && part.compare == nil
		if !isDefault && !slices.Contains(strings.Split(*only, ","), part.name) {
			continue
		}

		results := samples{}
		if part.compare != nil {
			part.compare(ctx, *binaries, results)
		} else {
			measure(ctx, *binaries, part, results)
		}
		for round := 1; part.repeated && round < *rounds; round++ {
			measure(ctx, *binaries, part, results)
		}
		results.report()
	}
}

// check panics, so that the deferred cleanup runs.
func check(errs ...error) {
	if err := errors.Join(errs...); err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func report(name string, value float64) { fmt.Printf("BENCH %s %.2f\n", name, value) }

func seconds(work func()) float64 {
	began := time.Now()
	work()
	return time.Since(began).Seconds()
}

func number(pattern, text string) float64 {
	return must(strconv.ParseFloat(strings.ReplaceAll(regexp.MustCompile(pattern).FindStringSubmatch(text)[1], ",", ""), 64))
}

type bench struct {
	*cluster.Cluster
	ctx     context.Context
	owner   *cluster.Cell
	results samples
}

func measure(ctx context.Context, binaries string, p part, results samples) {
	options := cluster.Options{Name: "colloid-bench", Binaries: must(filepath.Abs(binaries)),
		Programs: []string{"hello"}, PolicyLines: "process /usr/bin/dash { sha256 any; args any; port 1024-65535 }\n"}
	if strings.HasPrefix(p.name, "sync") {
		options.AllowSyncVolumes()
	}
	if strings.HasPrefix(p.name, "sync-backup") {
		options.Helpers = append(options.Helpers, "backup")
	}
	if p.slowDisks {
		options.Prepare = mountSlowDisks
	}
	if p.configure != nil {
		p.configure(&options)
	}

	c := must(cluster.Start(ctx, options))
	defer c.Close()
	p.run(&bench{Cluster: c, ctx: ctx, results: results})
}

func (b *bench) shell(format string, arguments ...any) string {
	command := exec.CommandContext(b.ctx, "sh", "-ec", fmt.Sprintf(format, arguments...))
	command.Dir, command.Stderr = b.Directory, os.Stderr
	command.Env = append(os.Environ(), "RESTIC_PASSWORD=bench", "RESTIC_REPOSITORY=restic", "RESTIC_CACHE_DIR=cache")
	return string(must(command.Output()))
}

func (b *bench) colloid(arguments string) string {
	return b.shell("%s --socket %s %s", b.Program("colloid"), b.Running()[0].Socket(), arguments)
}

func (b *bench) apply(format string, arguments ...any) {
	check(os.WriteFile(filepath.Join(b.Directory, "file"), fmt.Appendf(nil, format, arguments...), 0o600))
	b.colloid("apply -f file")
}

func (b *bench) counter(factor int) {
	delay := ""
	if factor >= 3 {
		delay = "failover_after 5s"
	}

	b.apply("stateful db { process %s; port %d; volume data /data every=1h; replication_factor %d; %s }",
		b.Program("hello"), port, factor, delay)
	time.Sleep(time.Second)
	b.owner = must(cluster.WaitVolume(b.ctx, b.Running(), "db-0", "ok"))
	b.awaitAnswer(b.Running())
}

// start runs the counter and returns its volume. A new volume is snapshotted early and often, which would take work out
// of the timed sections, so volumed is restarted to end that phase.
func (b *bench) start(factor int) string {
	b.counter(factor)
	b.colloid("volume snapshot db")
	must(b.owner.KillProgram("volumed"))
	time.Sleep(3 * time.Second)
	return b.owner.VolumePath("db-0", "live/data")
}

func (b *bench) awaitAnswer(cells []*cluster.Cell) {
	for deadline := time.Now().Add(2 * time.Minute); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		for _, b.owner = range cells {
			if _, err := b.owner.Count(b.ctx, http.MethodPost, port); err == nil {
				return
			}
		}
		check(b.ctx.Err())
	}

	log.Panic("the counter does not answer")
}

func (b *bench) others() []*cluster.Cell {
	return slices.DeleteFunc(b.Running(), func(c *cluster.Cell) bool { return c == b.owner })
}

// writeRandom writes the same pseudorandom bytes each time, inserting extra bytes in the middle.
func writeRandom(path string, size, extra int64) {
	file, base := must(os.Create(path)), rand.NewChaCha8([32]byte{})
	must(io.Copy(file, io.MultiReader(io.LimitReader(base, size/2), io.LimitReader(rand.NewChaCha8([32]byte{1}), extra),
		io.LimitReader(base, size/2))))
	check(file.Sync(), file.Close())
	time.Sleep(2 * time.Second)
}

// received returns the bytes that a cell's network interfaces have received.
func received(cell *cluster.Cell) (bytes float64) {
	check(cell.Do(func() error {
		for line := range strings.Lines(string(must(os.ReadFile("/proc/thread-self/net/dev")))) {
			if strings.Contains(line, ":") {
				bytes += number(`:\s*(\d+)`, line)
			}
		}
		return nil
	}))

	return bytes
}

func (b *bench) transfer() {
	data := b.start(1)
	writeRandom(data+"/file", gigabyte, 0)
	b.shell("restic -q init; cp %s/file rsynced; sync rsynced", data)
	restic := seconds(func() { b.shell("restic -q backup %s", data) })
	first := seconds(func() { b.colloid("volume snapshot db") })
	report("restic_first_1g_s", restic)
	report("volume_first_1g_s", first)
	report("volume_vs_restic_speedup", restic/first)
	b.counter(3)

	writeRandom(data+"/file", gigabyte, inserted)
	follower := b.others()[0]
	before := received(follower)
	b.colloid("volume snapshot db")
	stats := b.shell("rsync --no-whole-file --stats %s/file rsynced", data)
	time.Sleep(3 * time.Second)
	report("volume_delta_ratio", (received(follower)-before)/inserted)
	report("rsync_delta_ratio", number(`Total bytes sent: ([\d,]+)`, stats)/inserted)
	b.shell("rm -r restic rsynced")

	id, last := must(b.owner.Status(b.ctx)).Cell.ID, time.Now()
	b.colloid("cells drain --detach " + id)
	for old, longest := b.owner, 0.0; b.owner == old; time.Sleep(10 * time.Millisecond) {
		b.awaitAnswer(append([]*cluster.Cell{old}, b.others()...))
		longest, last = max(longest, time.Since(last).Seconds()), time.Now()
		if b.owner != old {
			report("volume_move_downtime_s", longest)
		}
	}

	b.colloid("cells uncordon " + id)
	b.colloid("volume snapshot db")
	time.Sleep(3 * time.Second)
	report("volume_failover_1g_s", seconds(func() { check(b.owner.Kill()); b.awaitAnswer(b.Running()) }))
}

// pgbench runs for one default snapshot interval on a plain directory, and then on a volume with three replicas.
func (b *bench) pgbench() {
	bin := must(filepath.Glob("/usr/lib/postgresql/*/bin"))[0]
	script := fmt.Sprintf("%s/initdb -U postgres -D data/pg && echo host all all all trust >>data/pg/pg_hba.conf && "+
		"exec %[1]s/postgres -D data/pg -h 0.0.0.0 -k ''", bin)
	var rates []float64

	for _, volume := range []string{"", "volume data /data"} {
		name := fmt.Sprint("pg", len(rates))
		b.apply("stateful %s { process /usr/bin/dash; args -c %q; port 5432; health tcp 5432; %s }", name, script, volume)
		var address string

		check(cluster.WaitFor(b.ctx, time.Minute, "PostgreSQL", func(ctx context.Context) error {
			for _, instance := range cluster.ReadyInstances(must(b.Cells[0].Status(ctx)), "stateful."+name) {
				address = instance.Address
				return nil
			}
			return fs.ErrNotExist
		}))

		pgbench := "PGDATABASE=postgres nsenter --net=network/switch pgbench -U postgres -h " + address
		rates = append(rates, number(`tps = ([\d.]+)`, b.shell("%s -i -s 5 -q; sleep 30; %[1]s -n -c 4 -T 60", pgbench)))
		b.colloid("delete " + name)
	}

	report("pgbench_plain_tps", rates[0])
	report("volume_pgbench_ratio", rates[1]/rates[0])
}

// peakMemory snapshots the volume twice and reports the largest peak RSS of any volumed.
func (b *bench) peakMemory(name string) {
	b.colloid("volume snapshot db")
	b.awaitAnswer(b.Running())
	b.colloid("volume snapshot db")
	peak := 0.0

	for _, cell := range b.Cells {
		for pid := range cell.Running("volumed") {
			peak = max(peak, number(`VmHWM:\s*(\d+)`, string(must(os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))))))
		}
	}

	report(name, peak*1024/1e6)
}

func (b *bench) files() {
	data := b.start(2)
	for n := range 100_000 {
		directory := fmt.Sprint(data, "/directory-", n/1000)
		check(os.MkdirAll(directory, 0o755), os.WriteFile(fmt.Sprint(directory, "/file-", n), fmt.Append(nil, n), 0o644))
	}
	b.shell("sync -f .; sleep 2")
	b.peakMemory("volumed_100k_files_mb")
}

func (b *bench) large() {
	writeRandom(b.start(2)+"/file", 10*gigabyte, 0)
	b.peakMemory("volumed_10g_mb")
}
