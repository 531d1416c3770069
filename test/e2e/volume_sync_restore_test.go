package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// writeTable overwrites a file that takes about 55 % of a volume of 64 MiB.
func (f *syncCounter) writeTable() {
	f.inVolume("dd if=/dev/urandom of=table bs=1M count=31 conv=notrunc; cksum table >sum; sync -f .")
}

func (f *syncCounter) expectTable(count int) {
	f.t.Helper()
	f.expectCount(count)
	f.inVolume("cksum table | cmp - sum")
}

func TestSyncVolumeThatIsOverHalfFullIsRestored(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := deploySyncCounter(t, syncSettings)
	f.writeTable()
	first := strings.Fields(f.volume(0, "snapshot"))[0]
	archive := filepath.Join(t.TempDir(), "db.tar")
	f.volume(0, "export", archive)

	f.countTo(2)
	f.volume(0, "restore", first)
	f.expectTable(1)
	f.volume(0, "restore", f.awaitSnapshot("before restore", 3))
	f.expectTable(2)

	f.must(shellIn("/", "head -c 50M /dev/urandom >>"+archive))
	f.withoutRestart(func() { f.expectRefusal("Raise its size=", "volume", "import", "db", archive) })

	// The damage shows only after the old files are gone.
	f.must(os.Truncate(archive, 20<<20))
	f.expectRefusal("The volume has its previous data", "volume", "import", "db", archive)
	f.expectTable(2)

	// The owner dies at that point.
	f.countTo(3)
	command := f.owner.CLI(t.Context(), "volume", "import", "db", "-")
	input, err := command.StdinPipe()
	f.must(err, command.Start())

	// The CLI reads the start of the archive before it begins.
	content, err := os.ReadFile(archive)
	f.must(err)
	_, err = input.Write(content[:64<<10])
	f.must(err)

	f.wait("the old files to be deleted", func(context.Context) error {
		return shellIn(f.owner.Directory, "cd mountd/groups/db-0/live; test -d .import && test ! -e data")
	})

	f.must(f.owner.PowerOff(), input.Close())
	if command.Wait() == nil {
		t.Error("the import has succeeded")
	}
	f.served(f.Running(), "degraded")
	f.expectTable(3)
}

// fillDisk leaves no block on the disk of each cell.
func (f *syncCounter) fillDisk(cells ...*cluster.Cell) {
	for _, cell := range cells {
		f.must(shellIn(cell.Directory, `filler=$(mktemp filler.XXXX); sync -f .
			fallocate -l 1G $filler || cat /dev/zero >>$filler || sync -f .; ! cat /dev/zero >>$filler`))
	}
}

// roomForTheVolume is the free MiB with which a disk of 400 MiB has room for a few writes, but not for another version of the table.
const roomForTheVolume = 50

// fillDiskUpTo leaves some MiB on the disk of each cell.
func (f *syncCounter) fillDiskUpTo(mib int, cells ...*cluster.Cell) {
	for _, cell := range cells {
		f.must(shellIn(cell.Directory, fmt.Sprintf("sync -f .; fallocate -l $(($(df -m --output=avail . | tail -1) - %d))M filler", mib)))
	}
}

// The commands are those of the runbook "A disk is full".
func TestOperatorRecoversWithEveryDiskFull(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startOnDisks(t, cluster.Options{}, ".", "400M", "400M", "400M")
	f.run(f.Cells[0], 0, "apply", "-f", f.file(syncSettings))
	f.served(f.Running(), "ok")

	var snapshots []string
	for count := 1; count <= 3; count++ {
		f.countTo(count)
		f.writeTable()
		snapshots = append(snapshots, strings.Fields(f.volume(0, "snapshot"))[0])
	}
	testenv.Eventually(t, "all cells to have the last snapshot", func() bool { return len(f.snapshots()[0].Cells) == 3 })
	f.writeTable()

	f.fillDiskUpTo(roomForTheVolume, f.Cells...)
	f.countTo(4)
	f.withoutRestart(func() { f.expectRefusal("--no-undo", "volume", "restore", "db", snapshots[0]) })

	// The cluster's state and every command that helps keep working.
	f.fillDisk(f.Cells...)
	f.awaitVolumeAlarm(api.AlarmVolumeFull, true)
	archive := filepath.Join(t.TempDir(), "db.tar")
	f.withoutRestart(func() {
		f.expectRefusal("--no-undo", "volume", "restore", "db", snapshots[0])
		for keep := 10; keep < 30; keep++ {
			f.run(f.owner, 0, "apply", "-f", f.file(fmt.Sprint(syncSettings, " keep=", keep)), "--accept", "no-snapshot")
		}

		t.Log(f.run(f.owner, 0, "volume", "df"))
		f.volume(0, "export", archive)
	})

	// So they do after the daemons have crashed.
	for _, name := range []string{"meshd", "volumed", "blockd", "runnerd"} {
		_, err := f.others()[0].SignalProgram(name, unix.SIGKILL)
		f.must(err)
	}
	f.awaitOutput(f.others()[0], snapshots[1], "volume", "history", "db")
	f.served(f.Running(), "ok")
	f.awaitSnapshot("manual", 3)

	f.volume(0, "rm-snapshot", snapshots[1])
	f.expectRefusal("use --yes", "volume", "restore", "db", snapshots[0], "--no-undo")
	f.volume(0, "restore", snapshots[0], "--no-undo", "--yes")
	f.expectTable(1)

	f.awaitVolumeAlarm(api.AlarmVolumeSnapshotLost, false)
	f.must(shellIn(f.Directory, "rm cell-*/filler*"))
	f.awaitVolumeAlarm(api.AlarmVolumeCannotGrow, false)
	f.volume(0, "import", archive)
	f.expectTable(4)
	f.served(f.Running(), "ok")
}
