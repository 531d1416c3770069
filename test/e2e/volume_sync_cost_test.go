package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// deployAlone starts the counter on a cluster of one cell.
func (f *syncCounter) deployAlone() {
	f.allow()
	f.run(f.Cells[0], 0, "apply", "-f", f.file("replication sync; replication_factor 1; volume data /data size=128mb"))
	f.served(f.Running(), "ok")
	f.countTo(1)
}

// countCommits overwrites a page durably for a second, and returns how often.
func (f *syncCounter) countCommits() (commits int) {
	file, err := os.OpenFile(f.markerPath(), os.O_WRONLY|os.O_CREATE|unix.O_DSYNC, 0o600)
	f.must(err)
	defer file.Close()

	for start := time.Now(); time.Since(start) < time.Second; commits++ {
		_, err := file.WriteAt(make([]byte, 4096), 0)
		f.must(err)
	}
	return commits
}

func TestSyncVolumeCommitsKeepTheirRateBesideReaders(t *testing.T) {
	testenv.Full(t)
	if !inPrivateMounts(t) {
		return
	}

	f := startSyncCounter(t, 1)
	f.must(f.Cells[0].MountSlowDisk("blockd/groups", cluster.Latency{Read: 8 * time.Millisecond, Flush: 8 * time.Millisecond}))
	f.deployAlone()
	f.inVolume("dd if=/dev/urandom of=table bs=1M count=64 conv=fsync")
	table := filepath.Join(filepath.Dir(f.markerPath()), "table")

	// Other tests compete for the CPU, so one round is not conclusive.
	for range 10 {
		alone := f.countCommits()
		var beside int
		reads, err := cluster.ReadRandomly(table, replicaPath(f.owner, "db-0/image"), 16, func() { beside = f.countCommits() })
		f.must(err)

		t.Logf("%d commits per second alone, and %d beside %.0f reads", alone, beside, reads)
		if beside >= alone/2 {
			return
		}
	}

	t.Fatal("the readers take more than half of the commits")
}

func TestDeletingTheFileWithALostSectorClearsTheAlarm(t *testing.T) {
	testenv.Full(t)
	if !inPrivateMounts(t) {
		return
	}

	const content = "the only copy of a sector"
	f := startSyncCounter(t, 1)
	f.deployAlone()
	f.writeMarker(content)
	f.inVolume("sync marker; echo neighbor >other; sync -f .")
	f.rot(f.owner, content)
	f.inVolume("! dd if=marker iflag=direct")
	f.awaitVolumeAlarm(api.AlarmVolumeSectorsLost, true)

	f.inVolume("rm marker; sync -f .")
	f.awaitVolumeAlarm(api.AlarmVolumeSectorsLost, false)
	f.inVolume("dd if=other iflag=direct | grep neighbor")
}

// snapshotReads takes a snapshot, checks that it equals the volume, and returns the bytes that blockd has read for it.
func (f *syncCounter) snapshotReads() int {
	f.t.Helper()
	count := func() (bytes int) {
		for pid := range f.owner.Running("blockd") {
			counters, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", pid))
			f.must(err)
			fmt.Sscanf(string(counters), "rchar: %d", &bytes)
		}
		return bytes
	}

	before := count()
	id := strings.Fields(f.volume(0, "snapshot"))[0]
	read := count() - before

	directory := f.t.TempDir()
	f.volume(0, "export", directory+"/tar", "--snapshot", id)
	f.inVolume(fmt.Sprintf("tar -C %s -xf %[1]s/tar; diff -r . %[1]s/data", directory))
	return read
}

func TestSyncVolumeSnapshotsReadOnlyWhatHasChanged(t *testing.T) {
	testenv.Full(t)
	if !inPrivateMounts(t) {
		return
	}

	const size, content = 32 << 20, "a text in the middle"
	f := startSyncCounter(t, 1)
	f.deployAlone()
	f.inVolume(`(head -c 16M /dev/urandom; echo ` + content + `; head -c 16M /dev/urandom) >table
for name in appended cut zeroed shifted replaced; do head -c 600K /dev/urandom >$name; done; sync -f .`)
	f.snapshotReads()

	// Most of these change a file without writing to its blocks.
	f.inVolume(`dd if=/dev/urandom of=table bs=8K seek=1000 count=1 conv=notrunc
echo more >>appended; truncate -s 100K cut; truncate -s 600K cut; fallocate -z -o 128K -l 128K zeroed
fallocate -c -o 64K -l 64K shifted; rm replaced; fallocate -l 600K replaced`)
	if read := f.snapshotReads(); read > size/2 {
		t.Errorf("the second snapshot has read %d bytes", read)
	}

	// The disk changes data in a way that neither the log nor the checksums show.
	f.volume(0, "scrub")
	f.diverge(f.owner, content)
	f.expectRefusal("differs from the last snapshot", "volume", "scrub", "db")
	f.inVolume("dd if=table iflag=nocache count=0")
	f.snapshotReads()
}
