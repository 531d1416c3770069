package e2e

import (
	"context"
	"fmt"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// backUp sets a destination, and makes a first backup.
func (f crowdedFixture) backUp(every string) {
	backups := &backupFixture{f.volumeFixture, backupDirectory(f.t)}
	backups.configure(backups.destination, backupPassword, "every "+every)
	f.colloid(0, "", "backups", "now")
}

// replaceFiles writes a range of numbered files of 1 % of a disk to db, and keeps only the newest ones. wiki commits in between.
func (f crowdedFixture) replaceFiles(from, to, kept int) {
	f.t.Helper()
	for n := from; n < to; n++ {
		f.in("db", fmt.Sprintf("write file%d 1; rm -f file%d; sync -f .", n, n-kept))
		f.in("wiki", "head -c 64K /dev/urandom >journal; sync journal; rm journal")
	}
}

// fillDisk leaves a share of a host's disk free.
func (f crowdedFixture) fillDisk(cell, freePercent int) {
	script := "set -- $(df --output=size,avail . | tail -1); fallocate -l $(($2 - $1 * %d / 100))K filler"
	f.must(shellIn(f.Cells[cell].Directory, fmt.Sprintf(script, freePercent)))
}

func (f crowdedFixture) awaitScript(project, script string) {
	f.t.Helper()
	f.wait(script, func(context.Context) error { return shellIn(f.dataOf(project, "ok"), script) })
}

func TestTheSnapshotOfAGoodUpdateGivesWayToItsOwnVolume(t *testing.T) {
	testenv.Full(t)
	needRestic(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	const files = 35
	f := startCrowded(t, 800, "backup")
	f.owner = f.Cells[0]
	f.colloid(0, "release 1", f.applying("db", 1)...)
	f.colloid(0, "release 1", f.applying("wiki", 1)...)
	f.in("wiki", "write table 2; cksum table >sums")
	f.backUp("24h")

	f.replaceFiles(0, files, files)
	f.colloid(0, "release 2", f.applying("db", 2)...)
	f.colloid(0, "release 2", f.applying("wiki", 2)...)
	f.in("wiki", "write table 2")

	f.replaceFiles(files, files+12, files)
	f.in("db", "fstrim .")
	f.awaitVolumeAlarm(api.AlarmVolumeSnapshotAtRisk, true)

	f.replaceFiles(files+12, 2*files, files)
	f.awaitOutput(f.owner, "release 1 cannot bring back its data", "releases", "db")
	f.awaitVolumeAlarm(api.AlarmVolumeSnapshotLost, false)

	// The neighbour has kept its own snapshot.
	f.colloid(0, "restored", "rollback", "wiki", "1", "--with-data", "--yes", "--wait")
	f.in("wiki", "cksum table | cmp - sums")
}

func TestAServiceReplacesItsDataAcrossReleases(t *testing.T) {
	testenv.Full(t)
	needRestic(t)
	t.Parallel()
	testenv.Admit(t, testenv.Heavy)
	if !inPrivateMounts(t) {
		return
	}

	const files = 60
	f := startCrowded(t, 2000, "backup")
	f.owner = f.Cells[0]
	f.colloid(0, "release 1", f.applying("db", 1)...)
	f.colloid(0, "release 1", f.applying("wiki", 1)...)
	f.replaceFiles(0, files, files)
	f.backUp("1m")

	for round := 1; round <= 3; round++ {
		f.colloid(0, "release", f.applying("db", 1+round)...)
		f.replaceFiles(round*files, (round+1)*files, files)
	}
	f.awaitVolumeAlarm(api.AlarmVolumeSnapshotLost, false)

	f.in("db", "cksum file* >sums")
	id := f.colloid(0, `([0-9a-f]{12}) saved`, "backups", "now")
	f.in("db", "rm sums")
	f.colloid(0, "restored", "restore", "db", "--from", id, "--yes")
	f.in("db", "cksum file* | cmp - sums")
}

func TestASmallVolumeCommitsOnDisksThatOtherFilesHaveFilled(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startCrowded(t, 800)
	f.owner = f.Cells[0]
	f.colloid(0, "release 1", f.applying("db", 1)...)
	for cell := range f.Cells {
		f.fillDisk(cell, 8)
	}
	f.awaitOutput(f.owner, "the volume cannot grow", "volumes")

	f.in("db", "for n in $(seq 20); do head -c 200K /dev/urandom >journal; sync journal; rm journal; sync -f .; done")
	f.in("db", "if write large 1; then exit 1; fi; sync -f .")

	f.colloid(0, "", "stop", "db", "--wait")
	for _, cell := range f.Cells {
		testenv.Eventually(t, "the holder to exit", func() bool { return len(cell.Running("mountd")) == 1 })
	}
	f.colloid(0, "", "start", "db")
	f.in("db", "if fallocate -l 1M more; then exit 1; fi")

	f.must(shellIn(f.Directory, "rm cell-*/filler"))
	f.awaitScript("db", "fallocate -l 100M more")
}

func TestAMigrationThatOutgrowsItsSnapshotFinishes(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startCrowded(t, 500)
	f.colloid(0, "release 1", f.applying("db", 1)...)
	f.in("db", "write table 44")
	f.colloid(0, "release 2", f.applying("db", 2)...)
	f.served(f.Running(), "ok")

	f.withoutRestart(func() { f.in("db", "write table 44") })
	f.awaitVolumeAlarm(api.AlarmVolumeSnapshotLost, true)
	for _, cell := range f.Cells {
		f.awaitScript("db", "test $(du -m "+replicaPath(cell, ".reserve")+" | cut -f1) -ge 21")
	}
}

// The writes get their credit just before other files take the space, so the disks refuse them. More writes then fill the log.
func TestASnapshotOutlastsWritesThatTheDisksHaveRefused(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := crowdedFixture{startOnDisks(t, cluster.Options{}, "blockd", "500M", "500M", "500M"), 500}
	f.colloid(0, "release 1", f.applying("db", 1)...)
	f.in("db", "write table 16; fallocate -l 12M index; cksum table >sums")
	f.colloid(0, "release 2", f.applying("db", 2)...)
	f.in("db", "write table 12")
	f.awaitHistory(11, 16)
	f.served(f.Running(), "ok")

	f.in("db", fmt.Sprintf(`sync -f .; for n in $(seq 0 47); do printf x | dd of=index bs=256k seek=$n conv=notrunc; done
		for disk in %s/cell-*/blockd; do fallocate -l 1G $disk/filler & done; wait
		sync index & if write table 16; then exit 1; fi; wait`, f.Directory))
	f.colloid(0, "restored", "rollback", "db", "1", "--with-data", "--no-undo", "--yes")

	f.must(shellIn(f.Directory, "rm cell-*/blockd/filler"))
	f.awaitScript("db", "cksum table | cmp - sums")
	f.awaitVolumeAlarm(api.AlarmVolumeSnapshotLost, false)
}
