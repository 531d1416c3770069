package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/diskbudget"
	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// fetches returns the MiB that each finished download of a backup has brought to a volume.
func (f *backupFixture) fetches(volume string) (mebibytes []int) {
	history := f.run(f.Running()[0], 0, "volumes", "history", volume)
	for _, match := range regexp.MustCompile(`fetched (\d+) MiB`).FindAllStringSubmatch(history, -1) {
		n, _ := strconv.Atoi(match[1])
		mebibytes = append(mebibytes, n)
	}
	return mebibytes
}

func (f *backupFixture) awaitLine(c *command, text string) {
	f.t.Helper()
	f.wait(text, func(context.Context) error {
		if !strings.Contains(c.seen(), text) {
			return fmt.Errorf("the output is %s", c.seen())
		}
		return nil
	})
}

// failRestore kills each restic with an argument until a restore gives up. A single failure is only an interruption.
func (f *backupFixture) failRestore(restore *command, argument string) {
	f.t.Helper()
	for began := time.Now(); len(restore.done) == 0 && time.Since(began) < waitTimeout; time.Sleep(20 * time.Millisecond) {
		if _, pid := f.findRestic(argument); pid != 0 {
			unix.Kill(pid, unix.SIGKILL)
		}
	}
	if err := <-restore.done; err == nil {
		f.t.Fatalf("the restore succeeded: %s", restore.seen())
	}
}

func TestTheHostsFinishADownloadWithoutTheOperator(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startDiskBackups(t, "1g")
	others := []string{"small", "tiny"}
	for i, name := range others {
		f.applyText("stateful %s { process %s; port %d; replication sync; volume data /data size=64mb }", name, f.Program("hello"), f.port+1+i)
		_, err := cluster.WaitVolume(t.Context(), f.Cells, name+"-0", "ok")
		f.must(err)
	}

	f.countTo(2)
	f.inVolume("head -c 30M /dev/urandom >large; cksum large >sum")
	f.now()
	for _, name := range others {
		f.run(f.Cells[0], 0, "delete", name)
		f.awaitOutput(f.Cells[0], "removed", "volume", "rm", name+"-0")
	}
	f.deleteAll()

	restore := f.background(f.Cells[0], "restore", "--all", "--yes")
	f.awaitLine(restore, " restored\n")
	f.must(restore.Process.Kill())
	if strings.Contains(restore.seen(), "db restored") {
		t.Fatalf("the largest project was the first:\n%s", restore.seen())
	}

	f.awaitOutput(f.Cells[0], "restored a backup", "volumes", "history", "db-0")
	f.awaitOutput(f.Cells[0], "is being restored", "status", "db")
	f.backup(0, "restore", "--all", "--finish")
	f.expectServed(2)
	f.inVolume("cksum large | cmp - sum")
	if fetches := f.fetches("db"); len(fetches) != 1 {
		t.Errorf("the downloads had %v MiB, want one download", fetches)
	}
}

// startSlowRestore returns a restore of 100 MiB to a new volume that is half done.
func startSlowRestore(t *testing.T) (*backupFixture, *command) {
	f := startBackups(t, 3, syncHelpers...)
	f.deploy("volume data /data size=256mb")
	f.configure(f.destination, backupPassword)
	f.countTo(2)
	f.inVolume("head -c 100M /dev/urandom >large")
	f.now()

	// As in a database, a later backup has a page of each segment.
	f.inVolume("for n in $(seq 0 99); do dd if=/dev/urandom of=large bs=8k seek=$((128 * n)) count=1 conv=notrunc; done; cksum large >sum")
	f.backup(0, "now")
	f.deleteAll()

	copies := func(bytes int64) (count int) {
		for _, cell := range f.Cells {
			if diskbudget.Allocated(replicaPath(cell, "db-0/image")) > bytes {
				count++
			}
		}
		return count
	}
	testenv.Eventually(t, "the replicas to go", func() bool { return copies(0) == 0 })
	for _, cell := range f.Cells {
		f.limitUplink(cell, "60mbit")
	}

	restore := f.background(f.Cells[0], "restore", "--all", "--yes")
	f.wait("half of the data", func(context.Context) error {
		if copies(95<<20) < 2 { // with the journal, and the extents around the changed pages
			return fmt.Errorf("the output is %s", restore.seen())
		}
		return nil
	})
	return f, restore
}

func TestARestoreResumesOnAnotherOwner(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f, restore := startSlowRestore(t)
	for _, cell := range f.Cells {
		status, err := cell.Status(t.Context())
		f.must(err)
		if status.Volumes[0].Owner != status.Cell.ID {
			continue
		}

		f.must(cell.PowerOff())
		f.awaitStatus("another owner", func(s *api.Status) bool { return s.Volumes[0].Owner != status.Cell.ID })
		f.must(cell.PowerOn(t.Context()))

		if cell == f.Cells[0] { // the command has lost power with its host
			f.awaitOutput(cell, `"id"`, "backup", "list", "-o", "json")
			restore = f.background(cell, "restore", "--all", "--finish")
		}
		break
	}

	err := <-restore.done
	t.Log(restore.seen())
	f.must(err)
	f.expectServed(2)
	f.inVolume("cksum large | cmp - sum")

	fetches := f.fetches("db")
	t.Logf("the new owner has fetched %v MiB", fetches)
	if len(fetches) != 1 || fetches[0] > 80 {
		t.Error("want one download, of only the missing data")
	}
}

func TestAnAbortStopsTheDownloadAndNoWorkloadSeesItsData(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f, restore := startSlowRestore(t)
	f.backup(0, "restore", "shop", "--abort")
	if err := <-restore.done; err == nil || len(f.fetches("db-0")) > 0 {
		t.Fatalf("the download has gone on:\n%s", restore.seen())
	}

	f.applyText("stateful db { process %s; port %d; project shop; volume data /data size=256mb }", f.Program("hello"), f.port)
	f.awaitOutput(f.Cells[0], "the workloads stay stopped", "volumes")
	for _, cell := range f.Cells {
		f.limitUplink(cell, "")
		if len(cell.Running("hello")) > 0 {
			t.Error("the workload runs on a part of its data")
		}
	}

	f.backup(0, "restore", "shop", "--yes")
	f.expectServed(2)
	f.inVolume("cksum large | cmp - sum")
}

func TestOneFileComesBackFromABackup(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startDiskBackups(t, "400m")
	f.inVolume("head -c 80M /dev/urandom >large; echo precious >note; cksum <large >" + f.Directory + "/sum")
	f.now()
	at := time.Now().Format(time.RFC3339Nano)
	f.inVolume("rm note; head -c 8M /dev/urandom >later; dd if=/dev/urandom of=large bs=1M count=2 conv=notrunc; sync -f .")
	before := f.owner.Running("hello")

	check := func(origin string) {
		result, err := f.Cells[0].Run(t.Context(), "volumes", "files", "db", "--at", at)
		t.Log(result.Errors, result.Output)
		isOld := strings.Contains(result.Output, "data/note") && !strings.Contains(result.Output, "data/later")
		if err != nil || !isOld || !strings.Contains(result.Errors, origin) {
			t.Fatalf("want the old files, and %q: %v", origin, err)
		}

		f.run(f.Cells[0], 0, "volumes", "export", "db", f.Directory+"/old.tar", "--at", at, "--path", "data/note", "--path", "data/large")
		f.must(shellIn(f.Directory, "tar -xOf old.tar data/note | grep precious; tar -xOf old.tar data/large | cksum | cmp - sum"))
	}
	check("found snapshot")

	var history struct{ Snapshots []struct{ ID string } }
	f.must(json.Unmarshal([]byte(f.run(f.Cells[0], 0, "volumes", "history", "db", "-o", "json")), &history))
	for _, s := range history.Snapshots {
		f.run(f.Cells[0], 0, "volumes", "rm-snapshot", "db", s.ID)
	}
	check("downloads up to about")

	if fetches := f.fetches("db"); slices.Max(fetches) > 40 {
		t.Errorf("the owner has fetched %v MiB, want only the segments that differ", fetches)
	}
	if !maps.EqualFunc(before, f.owner.Running("hello"), slices.Equal) {
		t.Error("the workload was restarted")
	}
	f.inVolume("test ! -e note; test -e later")
}

func TestAnOldOwnerMakesNoBackupAfterAPromotion(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startDiskBackups(t, "1g")
	f.countTo(2)
	f.now()

	old, spare := f.owner, f.others()[0]
	f.must(f.Partition(old))
	f.countTo(9)
	f.wait("the promotion", func(ctx context.Context) error {
		_, err := spare.Command(ctx, "volumes", "promote", "db", "--yes")
		return err
	})

	f.owner = spare
	f.countTo(3)
	promoted := savedID(f.awaitOutput(spare, " saved to ", "backups", "now"))
	f.awaitOutput(old, "has taken the volume over", "backups", "now")
	if newest := f.list()[0].ID; newest != promoted {
		t.Errorf("the newest backup is %s, want %s", newest, promoted)
	}
}
