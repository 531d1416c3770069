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
	testenv.Admit(t, testenv.Exclusive) // not parallel: it compares two speeds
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
	t.Parallel()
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

func TestOnlyLostBlocksOfFilesRefuseARollback(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	const content = "the only copy of a sector"
	f := startSyncCounter(t, 1)
	f.deployAlone()
	f.inVolume("echo neighbor >before; echo " + content + " >marker; head -c 1M /dev/urandom >after; echo neighbor >other")
	inFile := strings.Fields(f.volume(0, "snapshot"))[0]
	f.inVolume("rm marker")
	inFreeSpace := strings.Fields(f.volume(0, "snapshot"))[0]

	f.rot(f.owner, content)
	f.inVolume("fstrim .; rm other")
	f.awaitVolumeAlarm(api.AlarmVolumeSnapshotDamaged, true)
	f.awaitVolumeAlarm(api.AlarmVolumeSectorsLost, false)

	f.volume(0, "restore", inFreeSpace)
	f.inVolume("grep neighbor other")
	f.expectCount(1)

	f.withoutRestart(func() {
		f.expectRefusal("colloid volumes restore db-0 "+inFile+" --accept-damage", "volume", "restore", "db", inFile)
	})
	f.volume(0, "restore", inFile, "--accept-damage")
	f.expectMarker(strings.Repeat("\x00", len(content)+1))
}

// traffic returns the bytes that the owner's blockd reads and writes during some work.
func (f *syncCounter) traffic(work func()) int {
	count := func() (sum int) {
		for pid := range f.owner.Running("blockd") {
			counters, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", pid))
			f.must(err)

			var read, written int
			fmt.Sscanf(string(counters), "rchar: %d\nwchar: %d", &read, &written)
			sum += read + written
		}
		return sum
	}

	before := count()
	work()
	return count() - before
}

func TestSnapshotsAndRollbacksCostOnlyWhatHasChanged(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	const size = 80 << 20
	f := startSyncCounter(t, 1)
	f.deployAlone()
	f.inVolume(`head -c 80M /dev/urandom | split -a 3 -b 16k - part; chmod 4755 partaaa; cat part* | cksum >sum
		mkdir -p $(printf 'd/%.0s' $(seq 260)); sync -f .; fstrim ..`)

	// The mount after a rollback replays ext4's journal, which still has all those files. Its size limits that cost, but it would
	// look large beside so little data. A freeze empties the journal.
	f.inVolume("fsfreeze -f ..; fsfreeze -u ..")
	f.volume(0, "scrub") // waits for the writes to the image

	cost := f.traffic(func() {
		id := strings.Fields(f.volume(0, "snapshot"))[0]
		f.inVolume("echo mistake >partaab; rm -r d")
		f.volume(0, "restore", id)
	})
	t.Logf("the snapshot and the rollback have moved %d KiB", cost>>10)
	if cost > size/4 {
		t.Error("that is too much")
	}

	f.expectCount(1)
	f.inVolume("cat part* | cksum | cmp - sum; test -u partaaa; test $(find d | wc -l) = 260")
}
