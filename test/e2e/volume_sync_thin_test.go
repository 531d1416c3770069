package e2e

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/diskbudget"
	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// startOnDisks gives a directory of each cell an ext4 of its own. The sizes are those of mkfs.ext4.
func startOnDisks(t *testing.T, options cluster.Options, directory string, sizes ...string) *syncCounter {
	options.Cells, options.Named, options.Helpers = len(sizes), true, append(options.Helpers, syncHelpers...)
	options.Prepare = func(c *cluster.Cluster) (err error) {
		for i, size := range sizes {
			script := "mkdir -p %[1]s/%[2]s; mkfs.ext4 -q -m 0 -b 4096 %[1]s.disk %[3]s; mount -o loop %[1]s.disk %[1]s/%[2]s"
			err = errors.Join(err, shellIn(c.Directory, fmt.Sprintf(script, fmt.Sprint("cell-", i+1), directory, size)))
		}
		return err
	}

	cells := startWith(t, options)
	f := &syncCounter{volumeFixture{fixture: cells}, watch(t, cells.Cluster)}
	f.allow()
	return f
}

// applyVolumes runs a counter under each name, on a volume with no settings.
func (f *syncCounter) applyVolumes(names ...string) {
	var text string
	for i, name := range names {
		text += fmt.Sprintf("stateful %s { process %s; port %d; replication sync; volume data /data }\n", name, f.Program("hello"), f.port+i)
	}
	f.applyText("%s", text)
}

// dataOf waits until a workload's volume is served, and returns its directory.
func (f *syncCounter) dataOf(name string, states ...string) (directory string) {
	f.t.Helper()
	f.wait("the data of "+name, func(ctx context.Context) error {
		owner, err := cluster.WaitVolume(ctx, f.Running(), name+"-0", states...)
		if err != nil {
			return err
		}
		directory = filepath.Join(owner.Directory, "mountd/groups", name+"-0", "live/data")
		_, err = os.Stat(directory)
		return err
	})
	return directory
}

// awaitReplicasBelow waits until each replica of a workload's volume takes less than some MiB of its disk, besides its snapshots.
func (f *syncCounter) awaitReplicasBelow(name string, mib int64) {
	f.t.Helper()
	for _, cell := range f.Cells {
		f.wait("the space of "+name+" on "+cell.Name, func(ctx context.Context) error {
			status, err := cell.Status(ctx)
			if err != nil {
				return err
			}

			taken := diskbudget.Allocated(replicaPath(cell, name+"-0/*")) >> 20
			for _, v := range status.Volumes {
				if v.Name == name+"-0" {
					taken -= int64(v.HistoryBytes >> 20)
				}
			}

			if taken >= mib {
				return fmt.Errorf("it takes %d MiB", taken)
			}
			return nil
		})
	}
}

func availableMiB(path string) int64 {
	disk, _ := diskbudget.Measure(path)
	return disk.Free >> 20
}

func TestSyncVolumeShowsItsRoomAndGivesSpaceBack(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startOnDisks(t, cluster.Options{}, ".", "1300M", "1300M", "1300M")
	f.run(f.Cells[0], 0, "apply", "-f", f.file("replication sync; volume data /data every=1s keep=5"))
	f.served(f.Running(), "ok")
	for len(f.snapshots()) < 5 {
		f.inVolume("head -c 2M /dev/urandom >table; sync table; sleep 1")
	}
	f.applyVolumes("db", "other")
	f.run(f.Cells[0], 0, "apply", "-f", f.file("replication sync; volume data /data keep=9"))
	other := f.dataOf("other", "ok")
	history := len(f.snapshots())

	// A program that asks first finds the room of the hosts, and no more.
	onHost := availableMiB(f.owner.Directory)
	if shown := availableMiB(other); shown < 600 || shown > onHost {
		t.Fatalf("the volume shows %d MiB on hosts with %d MiB", shown, onHost)
	}
	f.must(shellIn(other, fmt.Sprintf("fallocate -l 600M large; rm large; ! fallocate -l %dM large; rm large", onHost)))

	f.must(shellIn(other, "head -c 150M /dev/urandom >temporary; sync temporary; rm temporary"))
	f.awaitReplicasBelow("other", 128)
	if now := len(f.snapshots()); now < history {
		t.Errorf("the other volume has kept %d of its %d snapshots", now, history)
	}

	// On a busy machine, the first snapshots may lie between only two writes.
	for range 3 {
		f.volume(0, "snapshot")
		f.inVolume("head -c 2M /dev/urandom | dd of=table conv=notrunc,fsync")
	}
	f.volume(0, "snapshot")
	f.wait("the sizes in the status", func(ctx context.Context) error {
		status, err := f.owner.Status(ctx)
		if err == nil && (status.Volumes[0].HistoryBytes < 4<<20 || status.Volumes[0].RoomBytes < 600<<20) {
			err = fmt.Errorf("the volume is %+v", status.Volumes[0])
		}
		return err
	})
	t.Log(f.run(f.owner, 0, "volumes"), f.run(f.owner, 0, "volume", "df"))
}

func TestNewSyncVolumesAvoidAFullHost(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	// The first host has room for the log of one replica, but for no data.
	f := startOnDisks(t, cluster.Options{}, "blockd", "110M", "2G", "2G", "2G")
	names := []string{"a", "b", "c", "d", "e", "f"}
	f.applyVolumes(names...)
	for _, name := range names {
		f.dataOf(name, "ok")
	}
	f.owner = f.Cells[1]
	f.awaitVolumeAlarm(api.AlarmVolumeCannotGrow, false)
}

func TestSyncVolumeLeavesAFullHost(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startOnDisks(t, cluster.Options{}, "blockd", "600M", "600M", "600M")
	f.applyVolumes("db")
	f.served(f.Running(), "ok")
	f.countTo(2)

	full := f.owner
	f.must(shellIn(full.Directory, "! fallocate -l 1G blockd/filler"))
	f.served(f.others(), "ok", "degraded")
	f.expectCount(2)

	// The full host falls behind without any damage, and a deletion brings it back.
	f.inVolume("head -c 100M /dev/urandom >large; sync large")
	f.awaitOutput(f.owner, "its disk is full", "volumes")
	f.countTo(3)
	f.inVolume("rm large; sync -f .")
	f.must(shellIn(full.Directory, "truncate -s -16M blockd/filler"))
	f.served(f.Running(), "ok")
	if output := f.volume(0, "scrub"); strings.Count(output, "matches the others") != 3 {
		t.Fatalf("the scrub printed %q", output)
	}
}

func TestSyncVolumeDeletesFilesWhenSomethingElseFillsAllHosts(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startOnDisks(t, cluster.Options{}, "blockd", "1G", "1G", "1G")
	f.applyVolumes("db")
	f.served(f.Running(), "ok")
	f.countTo(2)
	f.inVolume("head -c 60M /dev/urandom >large; fallocate -l 4M accepted; sync -f .")

	f.withoutRestart(func() {
		for _, cell := range f.Cells {
			f.must(shellIn(cell.Directory, "! fallocate -l 2G blockd/filler"))
		}
		f.awaitOutput(f.owner, "the volume cannot grow, because the disk of", "volumes")
		f.inVolume("dd if=/dev/urandom of=accepted bs=1M count=4 conv=notrunc,fsync; rm large; sync -f .")
		f.awaitReplicasBelow("db", 128)
	})
}

func TestFreeingWhatStatusAsksForEndsTheShortage(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startOnDisks(t, cluster.Options{}, "blockd", "1G", "1G", "1G")
	f.applyVolumes("db")
	f.served(f.Running(), "ok")
	for _, cell := range f.Cells {
		f.must(shellIn(cell.Directory, "! fallocate -l 2G blockd/filler"))
	}

	for _, cell := range f.Cells {
		f.awaitOutput(f.owner, " MiB on "+cell.Name, "volumes")
	}
	result, err := f.owner.Run(t.Context(), "volumes")
	f.must(err)
	t.Log(result.Errors)

	for _, cell := range f.Cells {
		amount := regexp.MustCompile(`(\d+) MiB on ` + cell.Name).FindStringSubmatch(result.Errors)[1]
		f.must(shellIn(cell.Directory, "truncate -s -"+amount+"M blockd/filler; sync -f blockd"))
	}
	f.awaitVolumeAlarm(api.AlarmVolumeCannotGrow, false)
	f.inVolume("head -c 60M /dev/urandom >large; sync large")
}

// blockWriter fills a file with numbered blocks, and knows how many of them are synced.
type blockWriter struct {
	name, file string
	synced     int
}

func numberedBlock(number int) []byte {
	return bytes.Repeat(binary.LittleEndian.AppendUint64(nil, uint64(number+1)), 4<<20/8)
}

// run continues the file until it has a number of blocks, and returns the error that ends it earlier.
func (w *blockWriter) run(directory string, blocks int) error {
	file, err := os.OpenFile(filepath.Join(directory, w.file), os.O_WRONLY|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	defer file.Close()

	for ; w.synced < blocks; w.synced++ {
		block := numberedBlock(w.synced)
		if _, err := file.WriteAt(block, int64(w.synced*len(block))); err != nil {
			return err
		}
		if err := file.Sync(); err != nil {
			return err
		}
	}
	return nil
}

func (w *blockWriter) verify(directory string) error {
	file, err := os.Open(filepath.Join(directory, w.file))
	if err != nil {
		return err
	}
	defer file.Close()

	for number := range w.synced {
		want := numberedBlock(number)
		found := make([]byte, len(want))
		if _, err := io.ReadFull(file, found); err != nil || !bytes.Equal(found, want) {
			return fmt.Errorf("%s has lost block %d of %d: %v", w.name, number, w.synced, err)
		}
	}
	return nil
}

// cutPowerOfAll restarts all cells, whose blockd directories lose what was not synced.
func (f *syncCounter) cutPowerOfAll() {
	(&syncFixture{volumeFixture: f.volumeFixture}).powerOff(f.Cells...)
	for _, cell := range f.Cells {
		f.must(shellIn(f.Directory, fmt.Sprintf("mount -o loop %s.disk %[1]s/blockd", filepath.Base(cell.Directory))))
		f.must(cell.PowerOn(f.t.Context()))
	}
}

func TestSyncVolumesFillAllHosts(t *testing.T)              { fillAllHosts(t, false) }
func TestSyncVolumesFillAllHostsWithAPowerCut(t *testing.T) { fillAllHosts(t, true) }

// fillAllHosts lets three volumes write until the hosts are full. One of them has been promised its space by fallocate, so
// nothing tells its writer to stop.
func fillAllHosts(t *testing.T, cutsPower bool) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	const promisedBlocks = 50
	f := startOnDisks(t, cluster.Options{PolicyLines: "exec *\n" + operatorKey(t, "anna")}, "blockd", "700M", "700M", "700M")
	f.applyVolumes("db", "first", "second")
	promised := &blockWriter{name: "db", file: "promised"}
	writers := []*blockWriter{promised, {name: "first", file: "table"}, {name: "second", file: "table"}}
	directories := map[*blockWriter]string{}
	for _, w := range writers {
		directories[w] = f.dataOf(w.name, "ok")
	}
	f.served(f.Running(), "ok")
	f.inVolume(fmt.Sprintf("fallocate -l %dM promised; sync -f .", 4*promisedBlocks))

	var others sync.WaitGroup
	for _, w := range writers[1:] {
		others.Go(func() {
			if err := w.run(directories[w], 1000); !errors.Is(err, unix.ENOSPC) {
				t.Errorf("%s has ended with %v, want a lack of space", w.name, err)
			}
		})
	}
	f.must(promised.run(directories[promised], promisedBlocks/5))
	others.Wait()

	ended := make(chan error, 1)
	go func() { ended <- promised.run(directories[promised], promisedBlocks) }()
	f.awaitOutput(f.owner, "the volume cannot grow, because the disk of", "volumes")
	if cutsPower {
		time.Sleep(3 * time.Second) // the writer uses up the credit
		f.cutPowerOfAll()
	}
	if err := <-ended; err == nil {
		t.Fatal("the hosts had room for the promised space")
	}

	f.watchdog.Reset(syncWatchdogPeriod)
	for _, w := range writers {
		f.wait("the synced data of "+w.name, func(context.Context) error { return w.verify(f.dataOf(w.name, "ok", "degraded")) })
	}

	// The power may have failed before the volume could store that it has used its allowance.
	var allowanceMiB int64
	if cutsPower {
		allowanceMiB = 2
	}
	if shown := availableMiB(f.dataOf("db", "ok", "degraded")); shown > allowanceMiB {
		t.Errorf("the volume shows %d MiB on full hosts", shown)
	}

	// Even the volume that has caused the shortage can delete a file.
	for _, w := range writers[:2] {
		f.wait("a deletion in "+w.name, func(ctx context.Context) error {
			_, err := f.Cells[0].Command(ctx, "exec", w.name+"/0", "--", "sh", "-c", "rm data/"+w.file+" && sync -f data")
			return err
		})
		f.awaitReplicasBelow(w.name, 128)
	}

	f.served(f.Running(), "ok")
	f.countTo(2)
	last := writers[2]
	f.wait("room for further writes", func(context.Context) error { return last.run(f.dataOf(last.name, "ok"), last.synced+2) })
	f.must(last.verify(f.dataOf(last.name, "ok")))
}

// awaitBlocked returns the ID of a process, other than the one given, once it has run a program for ten seconds.
func (f *syncCounter) awaitBlocked(program string, except int) (found int) {
	f.t.Helper()
	seen := map[int]time.Time{}
	f.wait("a blocked "+program, func(context.Context) error {
		for _, cell := range f.Cells {
			for _, found = range cell.Processes() {
				if name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", found)); string(name) != program+"\n" {
					continue
				}

				seen[found] = cmp.Or(seen[found], time.Now())
				if found != except && time.Since(seen[found]) > 10*time.Second {
					return nil
				}
			}
		}
		return fmt.Errorf("it has had the processes %v", seen)
	})
	return found
}

// This workload blocks the volume again after each restart, so that no exec could delete its file.
func TestAWorkloadThatKeepsFillingItsHostsCanBeStopped(t *testing.T) {
	testenv.Full(t) // it waits a minute for space
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	options := cluster.Options{PolicyLines: allowsShell + "exec *\n" + operatorKey(t, "anna")}
	f := startOnDisks(t, options, "blockd", "700M", "700M", "700M")
	const script = "while sleep 1; do test -e data/begin && dd if=/dev/zero of=data/promised bs=1M count=300 conv=notrunc,fsync; done"
	file := filepath.Join(t.TempDir(), "db")
	f.must(os.WriteFile(file, fmt.Appendf(nil,
		"stateful db { process /usr/bin/dash; args -c %q; replication sync; volume data /data }", script), 0o644))
	f.run(f.Cells[0], 0, "apply", "-f", file)
	f.dataOf("db", "ok")
	f.served(f.Running(), "ok")

	f.inVolume("echo kept >marker; fallocate -l 300M promised; chmod 666 promised; sync -f .")
	for _, cell := range f.Cells {
		f.must(shellIn(cell.Directory, "! fallocate -l 1G blockd/filler; truncate -s -150M blockd/filler"))
	}
	f.inVolume("touch begin; sync begin")

	first := f.awaitBlocked("dd", 0)
	f.awaitOutput(f.owner, "writes wait for disk space", "volumes")
	f.awaitBlocked("dd", first)
	f.watchdog.Reset(syncWatchdogPeriod)
	f.run(f.Cells[0], 0, "stop", "db", "--wait")
	f.run(f.Cells[0], 0, "run", "-f", file, "db", "-c", "rm data/begin data/promised")

	f.run(f.Cells[0], 0, "start", "db", "--wait")
	f.awaitReplicasBelow("db", 128)
	f.served(f.Running(), "ok")
	f.expectMarker("kept\n")
	f.wait("room for further writes", func(context.Context) error {
		return shellIn(f.dataOf("db", "ok"), "dd if=/dev/zero of=later bs=1M count=20 conv=fsync")
	})
}

const allowsShell = "process /usr/bin/dash { sha256 any; args any; port 1024-65535 }\n"

func TestANewSyncVolumeTakesALargeRestore(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	testenv.Admit(t, testenv.Heavy)
	if !inPrivateMounts(t) {
		return
	}

	binaries, _ := filepath.Glob("/usr/lib/postgresql/*/bin")
	if len(binaries) == 0 || !cluster.CanLimitMemory() {
		t.Skip("needs PostgreSQL and the memory controller")
	}

	// Each host has 1 GiB for all its processes and their page cache. As under systemd, blockd has a cgroup of its own.
	const hostMiB, blockdMiB = 1024, 256
	f := startOnDisks(t, cluster.Options{PolicyLines: allowsShell, MemoryMiB: hostMiB - blockdMiB}, "blockd", "8G", "8G", "8G")
	for _, cell := range f.Cells {
		f.must(cell.LimitProgram("blockd", blockdMiB))
	}

	f.watchdog.Reset(20 * time.Minute)
	script := fmt.Sprintf("PATH=%s:$PATH; test -e data/pg/PG_VERSION || { initdb -U postgres -D data/pg && "+
		"echo host all all all trust >>data/pg/pg_hba.conf; } && exec postgres -D data/pg -h 0.0.0.0 -k ''", binaries[0])
	f.applyText("stateful db { process /usr/bin/dash; args -c %q; port 5432; replication sync; volume data /data }", script)
	f.served(f.Running(), "ok")

	directory := t.TempDir()
	postgres := func(command string) error {
		return shellIn(directory, fmt.Sprintf("PGHOST=%s PGUSER=postgres PGDATABASE=postgres nsenter --net=%s/network/switch %s/%s",
			f.owner.Address, f.Directory, binaries[0], command))
	}
	f.wait("PostgreSQL", func(context.Context) error { return postgres("psql -c 'create table t (pad text)'") })
	f.must(postgres("pg_dump -Fd -Z1 -f dump"))

	const rows = 2_000_000
	tables, _ := filepath.Glob(directory + "/dump/*.dat.gz")
	table, err := os.Create(tables[0])
	f.must(err)
	compressed, _ := gzip.NewWriterLevel(table, gzip.BestSpeed)
	for range rows / 1000 {
		io.WriteString(compressed, strings.Repeat(strings.Repeat("x", 999)+"\n", 1000))
	}
	io.WriteString(compressed, "\\.\n")
	f.must(compressed.Close(), table.Close())

	f.withoutRestart(func() { f.must(postgres("pg_restore --clean --exit-on-error -d postgres dump")) })
	f.must(postgres(fmt.Sprintf("psql -Atc 'select count(*) from t' | grep -x %d", rows)))

	// PostgreSQL keeps up to 1 GiB of its log for reuse.
	f.must(postgres("psql -c 'drop table t' -c checkpoint"))
	f.served(f.Running(), "ok")

	var fs unix.Statfs_t
	f.must(unix.Statfs(f.dataOf("db", "ok"), &fs))
	usedMiB := int64(fs.Blocks-fs.Bfree) * fs.Bsize >> 20
	if usedMiB > 1200 {
		t.Fatalf("the volume still has %d MiB", usedMiB)
	}

	began := time.Now()
	f.awaitReplicasBelow("db", usedMiB*12/10+128)
	t.Logf("the replicas have shrunk to the %d MiB of data after %v", usedMiB, time.Since(began).Round(time.Second))
}
