package e2e

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// crowdedFixture runs projects with one volume each, on hosts whose disks have a known size.
type crowdedFixture struct {
	*syncCounter
	diskMiB int
}

func startCrowded(t *testing.T, diskMiB int, helpers ...string) crowdedFixture {
	size := fmt.Sprint(diskMiB, "M")
	return crowdedFixture{startOnDisks(t, cluster.Options{Helpers: helpers}, ".", size, size, size), diskMiB}
}

// colloid runs a command that may take long, checks its exit status and output, and returns the pattern's last group.
func (f crowdedFixture) colloid(exit int, pattern string, arguments ...string) string {
	f.t.Helper()
	f.watchdog.Reset(time.Hour)

	began := time.Now()
	command := f.Cells[0].CLI(f.t.Context(), arguments...)
	output, err := command.CombinedOutput()
	f.t.Logf("colloid %v (%v)\n%s", arguments, time.Since(began).Round(time.Millisecond), output)

	match := regexp.MustCompile("(?s)" + pattern).FindSubmatch(output)
	if command.ProcessState.ExitCode() != exit || match == nil {
		f.t.Fatalf("%v, want exit status %d and %q", err, exit, pattern)
	}
	return string(match[len(match)-1])
}

// applying returns the command that releases a project of one. Projects whose names differ in length get different ports.
func (f crowdedFixture) applying(project string, release int) []string {
	text := fmt.Sprintf("stateful %s { process %s; port %d; replication sync; volume data /data; update min_ready=1s; env RELEASE %d }",
		project, f.Program("hello"), f.port+len(project), release)
	path := filepath.Join(f.t.TempDir(), "project.colloid")
	f.must(os.WriteFile(path, []byte(text), 0o600))
	return []string{"apply", "--wait", allowTemporary, "-f", path}
}

// in runs a script in a project's volume. The script can call `write FILE PERCENT`, which takes a share of a disk.
func (f crowdedFixture) in(project, script string) {
	f.t.Helper()
	write := fmt.Sprintf("write() { dd if=/dev/urandom of=$1 bs=1M count=$(($2 * %d / 100)) conv=notrunc,fsync; }; ", f.diskMiB)
	f.must(shellIn(f.dataOf(project, "ok"), write+script))
}

// awaitHistory waits until the snapshots of the first volume take a share of a disk that is within some limits.
func (f crowdedFixture) awaitHistory(percentMin, percentMax int) {
	f.t.Helper()
	f.wait("the size of the history", func(ctx context.Context) error {
		status, err := f.Cells[0].Status(ctx)
		if err != nil {
			return err
		}
		if percent := int(status.Volumes[0].HistoryBytes>>20) * 100 / f.diskMiB; percent < percentMin || percent > percentMax {
			return fmt.Errorf("it takes %d %% of a disk", percent)
		}
		return nil
	})
}

// The test needs free space for three times COLLOID_DISK_MIB and a backup, which is about 42 GiB in the soak. Below 3 GiB, the
// fixed costs of a replica leave too little space.
func TestSafetyNetsWorkWithDataOnMostOfTheDisks(t *testing.T) {
	testenv.Full(t)
	needRestic(t)
	t.Parallel()
	testenv.Admit(t, testenv.Heavy)
	if !inPrivateMounts(t) {
		return
	}

	diskMiB, err := strconv.Atoi(cmp.Or(os.Getenv("COLLOID_DISK_MIB"), testenv.Size("3072", "12288")))
	if err != nil {
		t.Fatal(err)
	}

	f := startCrowded(t, diskMiB, "backup")
	const verify = "cksum files/* table | cmp - sums"
	f.colloid(0, "release 1", f.applying("db", 1)...)
	f.in("db", "mkdir files; for n in 1 2 3 4 5 6; do write files/$n 10; done; write table 10; cksum files/* table >sums")

	f.colloid(0, "release 2", f.applying("db", 2)...)
	f.in("db", "write table 1")
	f.colloid(0, "restored", "rollback", "db", "1", "--with-data", "--yes", "--wait")
	f.in("db", verify)

	f.colloid(0, "release 4", f.applying("db", 4)...)
	f.in("db", "rm -r ./*; sync -f .")
	f.awaitHistory(65, 100)
	f.colloid(0, "restored", "rollback", "db", "3", "--with-data", "--yes", "--wait")
	f.in("db", verify)

	backups := &backupFixture{f.volumeFixture, backupDirectory(t)}
	backups.configure(backups.destination, backupPassword)
	f.colloid(0, "", "backups", "now")
	f.in("db", "write table 1; rm sums")
	f.colloid(0, "restored", "restore", "db", "--yes")
	f.in("db", verify)

	// The old blocks of this release still fit, but not the new ones as well.
	f.colloid(0, "release 7", f.applying("db", 7)...)
	f.in("db", "write table 7")
	f.owner, err = cluster.WaitVolume(t.Context(), f.Cells, "db-0", "ok")
	f.must(err)
	f.withoutRestart(func() {
		f.colloid(1, "--no-undo", "rollback", "db", "6", "--with-data", "--yes")
		f.colloid(1, "nothing was written", append(f.applying("copy", 1), "--data-from", "db")...)
	})

	f.colloid(0, "restored", "rollback", "db", "6", "--with-data", "--no-undo", "--yes", "--wait")
	f.in("db", verify)
	f.awaitVolumeAlarm(api.AlarmVolumeSnapshotLost, false)
	f.colloid(0, "", "volumes", "df")
}

func TestANeighbourTakesOnlyTheSpaceOfUnprotectedSnapshots(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startCrowded(t, 800)
	f.colloid(0, "release 1", f.applying("db", 1)...)
	f.in("db", "write table 3; write junk 15")
	f.colloid(0, "release 2", f.applying("db", 2)...)
	f.in("db", "rm junk; sync -f .; fstrim .; cksum table >sums")
	f.colloid(0, "release 3", f.applying("db", 3)...)
	f.in("db", "write table 3")
	f.awaitHistory(17, 22)
	f.colloid(0, `FREES.*protected.* 1[12]\d[.\d]* ?M`, "volumes", "history", "db")

	// The junk of release 1 gives way even though its volume is not mounted.
	f.colloid(0, "", "stop", "db", "--wait")
	f.colloid(0, "release 1", f.applying("wiki", 1)...)
	f.in("wiki", "if write large 100; then exit 1; fi; sync -f .")
	f.awaitHistory(2, 6)
	f.in("wiki", "rm large; sync -f .; fstrim .")
	f.awaitReplicasBelow("wiki", 128)

	f.colloid(0, "", "start", "db", "--wait")
	f.colloid(0, "restored", "rollback", "db", "2", "--with-data", "--yes", "--wait")
	f.in("db", "cksum table | cmp - sums")
}

func TestProtectedSnapshotsOnFullDisks(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startCrowded(t, 500)
	f.colloid(0, "release 1", f.applying("db", 1)...)
	f.in("db", "write table 10; write junk 25")
	held := f.colloid(0, `[0-9a-f]{12}`, "volumes", "snapshot", "db")

	// Deleting a file frees nothing, and the alarm says what does.
	f.owner = f.Cells[0]
	f.in("db", "rm junk; sync -f .; fstrim .")
	f.awaitOutput(f.owner, "colloid volumes rm-snapshot db-0 "+held, "volumes")
	f.in("db", "if fallocate -l 160M large; then exit 1; fi; rm large")
	f.colloid(0, "", "stop", "db", "--wait")
	f.colloid(0, "deleted", "volumes", "rm-snapshot", "db-0", held, "--yes")
	f.awaitHistory(0, 5)
	f.awaitReplicasBelow("db", 160)

	// Once something else has filled the disks, overwrites wait, and only the operator gives up the snapshot.
	f.colloid(0, "", "start", "db", "--wait")
	kept := f.colloid(0, `[0-9a-f]{12}`, "volumes", "snapshot", "db")
	for _, cell := range f.Cells {
		f.must(shellIn(cell.Directory, fmt.Sprintf("fallocate -l %dM filler", availableMiB(cell.Directory)-30)))
	}

	f.in("db", "if write table 10; then exit 1; fi")
	f.awaitOutput(f.owner, "colloid volumes rm-snapshot db-0 "+kept, "volumes")
	f.colloid(0, "deleted", "volumes", "rm-snapshot", "db-0", kept, "--yes")
	f.awaitScript("db", "dd if=/dev/urandom of=table bs=1M count=50 conv=notrunc,fsync")
	f.awaitVolumeAlarm(api.AlarmVolumeSnapshotLost, false)
}

func TestAProjectIsRestoredOverAnImportThatCannotBeUndone(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startCrowded(t, 500)
	f.colloid(0, "release 1", f.applying("db", 1)...)
	f.in("db", "write table 1; cksum table >sums")
	f.colloid(0, "release 2", f.applying("db", 2)...)

	archive := filepath.Join(t.TempDir(), "db.tar")
	f.colloid(0, "", "volumes", "export", "db", archive)
	f.must(shellIn("/", "truncate -s -1024 "+archive))
	f.colloid(1, "stay stopped", "volumes", "import", "db", archive, "--no-undo", "--yes")
	f.awaitOutput(f.Cells[0], "neither finished nor undone", "volumes")

	f.colloid(0, "is not saved.*restored\ndb: release", "rollback", "db", "1", "--with-data", "--yes", "--wait")
	f.in("db", "cksum table | cmp - sums")
}
