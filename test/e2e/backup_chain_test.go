package e2e

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
)

// withEachKind runs a test on the counter with a volume of each kind.
func withEachKind(t *testing.T, test func(*testing.T, *backupFixture)) {
	if !inPrivateMounts(t) {
		return
	}

	t.Run("sync", func(t *testing.T) {
		f := startBackups(t, 3, syncHelpers...)
		f.deploy("replication sync; volume data /data size=64mb")
		test(t, f)
	})
	t.Run("snapshot", func(t *testing.T) {
		f := startBackups(t, 1)
		f.deploy("volume data /data size=64mb freeze=1m")
		test(t, f)
	})
}

// inVolume runs a script in the counter's volume.
func (f *backupFixture) inVolume(script string) {
	f.t.Helper()
	f.count()
	f.must(shellIn(f.owner.Directory, fmt.Sprintf("cd $(ls -d mountd/groups/db-0/live/data %s 2>/dev/null); %s",
		f.owner.VolumePath("db-0", "live/data"), script)))
}

// difference changes the counter and some pages of a large file, and makes a backup. It returns that and its largest pack.
func (f *backupFixture) difference(count int) (b api.Backup, pack string) {
	f.t.Helper()
	f.countTo(count)
	f.inVolume(fmt.Sprintf("dd if=/dev/urandom of=large bs=8k count=4 seek=%d conv=notrunc; cksum large >sum", 100*count))

	before, _ := filepath.Glob(f.destination + "/data/*/*")
	f.backup(0, "now")
	after, _ := filepath.Glob(f.destination + "/data/*/*")

	var largest int64
	for _, path := range after {
		if info, err := os.Stat(path); err == nil && info.Size() > largest && !slices.Contains(before, path) {
			largest, pack = info.Size(), path
		}
	}

	b = f.list()[0]
	limit := uint64(64 << 10)
	if v, _ := b.Volume("db-0"); v.DiskSize != 0 {
		limit = 512 << 10 // with ext4's journal
	}
	if b.Full || len(b.Volumes) != 1 || b.Volumes[0].Added > limit {
		f.t.Fatalf("got %+v, want a difference of a few pages", b)
	}
	return b, pack
}

func TestBackupsOfDifferences(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()
	withEachKind(t, func(t *testing.T, f *backupFixture) {
		f.configure(f.destination, backupPassword)
		f.countTo(1)
		f.fill("large", 8)
		f.now()
		intact, _ := f.difference(2)
		_, pack := f.difference(3)
		newest, _ := f.difference(4)

		f.deleteAll()
		f.backup(0, "restore", "--all", "--yes")
		f.expectServed(4)
		f.inVolume("cksum large | cmp - sum")
		f.awaitAlarm("failed their check", false)

		// The hosts must not have the files, or the restore would not need the backup.
		f.deleteAll()
		noise := make([]byte, 64)
		rand.Read(noise)
		f.must(os.Chmod(pack, 0o666), overwriteAt(pack, noise, 1000))
		f.backupFails("is in backup "+intact.ID, "restore", "--all", "--yes", "--from", newest.ID)
		if len(f.Cells[0].Running("hello")) > 0 {
			t.Error("the workload runs without its data")
		}

		f.backup(0, "restore", "shop", "--abort")
		f.backup(0, "restore", "--all", "--yes", "--from", intact.ID)
		f.expectServed(2)
		f.inVolume("cksum large | cmp - sum")

		// All that the newest backup has added is gone, including its definitions.
		before, _ := filepath.Glob(f.destination + "/data/*/*")
		f.applyText("spread other { process %s; replicas 0 }", f.Program("hello"))
		f.now()
		after, _ := filepath.Glob(f.destination + "/data/*/*")
		for _, pack := range slices.DeleteFunc(after, func(path string) bool { return slices.Contains(before, path) }) {
			f.must(os.Remove(pack))
		}
		f.backupFails("--from "+newest.ID, "restore", "shop", "--yes")
	})
}

func TestAnIdleVolumeIsBackedUpWithoutSnapshotOrUpload(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	withEachKind(t, func(t *testing.T, f *backupFixture) {
		f.countTo(1)
		f.configure(f.destination, backupPassword, "every 5s")
		awaitLook := func() {
			began := time.Now()
			f.awaitStatus("a backup of the present state", func(s *api.Status) bool { return s.Volumes[0].LastBackup.After(began) })
		}
		state := func() string {
			var history struct{ Snapshots []struct{ ID string } }
			f.must(json.Unmarshal([]byte(f.volume(0, "history", "-o", "json")), &history))
			return fmt.Sprint(history.Snapshots[0], len(f.list()))
		}

		// Half a minute after its last write, a synchronous volume discards its free blocks, which counts as one more change.
		awaitLook()
		states := []string{state()}
		for range 4 {
			awaitLook()
			states = append(states, state())
		}
		if len(f.list()) > 2 || len(slices.Compact(slices.Clone(states))) > 3 {
			t.Errorf("the newest snapshot and the number of backups kept changing: %q", states)
		}

		// Not even a sync tells of this write.
		f.inVolume("echo late >note")
		awaitLook()
		if b := f.list()[0]; b.Full || b.Volumes[0].Added == 0 {
			t.Errorf("the backup after a write is %+v", b)
		}
		t.Log(f.run(f.Cells[0], 0, "volumes"))
	})
}

func TestASlowBackupHoldsNothingUp(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	withEachKind(t, func(t *testing.T, f *backupFixture) {
		f.configure(f.destination, backupPassword)
		f.countTo(1)
		f.fill("large", 24)
		f.inVolume("truncate -s 80M sparse; echo precious >note")
		first := strings.Fields(f.volume(0, "snapshot"))[0]

		now := f.background(f.Cells[0], "backup", "now", "--full")
		_, restic := f.awaitRestic(".tar\x00--host")
		f.must(unix.Kill(restic, unix.SIGSTOP))
		defer unix.Kill(restic, unix.SIGCONT)

		f.countTo(2)
		f.inVolume("rm note")
		f.volume(0, "snapshot")
		if listing := f.volume(0, "files", first); !strings.Contains(listing, "data/note") {
			t.Errorf("the files are %s", listing)
		}
		if archive := f.volume(0, "export", "-", "--snapshot", first, "--path", "data/note"); len(archive) > 8<<10 ||
			!strings.Contains(archive, "precious") {
			t.Errorf("the archive of one file has %d bytes: %.2000q", len(archive), archive)
		}

		f.volume(0, "restore", first)
		f.expectServed(1)
		f.must(unix.Kill(restic, unix.SIGCONT), <-now.done)

		// Its holes make the volume's files larger than the volume.
		archive := filepath.Join(t.TempDir(), "db.tar")
		f.volume(0, "export", archive)
		f.volume(0, "import", archive)
		f.expectServed(1)
		saved := f.list()[0]
		f.wait("restic alone", func(context.Context) error {
			_, err := f.restic(f.destination, withResticAlone(t, saved.ID, "db-0", saved.Volumes[0].DiskSize != 0)+
				"grep precious data/note; test $(stat -c %s data/sparse) = 83886080")
			return err
		})
	})
}

// meshd limits the streaming connections of the backup unit's user.
func TestAProjectWithManyVolumesIsBackedUpCompletely(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := startBackups(t, 1)

	const count = 20
	var text string
	for i := range count {
		text += fmt.Sprintf("stateful db%d { process %s; port %d; project shop; volume data /data }\n", i, f.Program("hello"), f.port+i)
	}
	f.applyText("%s", text)
	f.awaitStatus("all volumes", func(s *api.Status) bool {
		return len(s.Volumes) == count && !slices.ContainsFunc(s.Volumes, func(v api.VolumeStatus) bool { return !v.Serving })
	})

	f.configure(f.destination, "secret")
	for range 3 {
		f.backup(0, "now")
	}
}
