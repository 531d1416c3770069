package e2e

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
)

func (f *syncCounter) inVolume(script string) {
	f.t.Helper()
	f.must(shellIn(filepath.Join(f.owner.Directory, "mountd/groups/db-0/live/data"), script))
}

func (f *syncCounter) awaitVolumeAlarm(code api.AlarmCode, isRaised bool) {
	f.t.Helper()
	f.wait(fmt.Sprint("the alarm ", code, " to be ", isRaised), func(ctx context.Context) error {
		status, err := f.owner.Status(ctx)
		if err == nil && status.HasAlarm(code) != isRaised {
			err = fmt.Errorf("the alarms are %+v", status.Alarms)
		}
		return err
	})
}

// withoutRestart checks that the workload keeps its process during some commands.
func (f *syncCounter) withoutRestart(commands func()) {
	f.t.Helper()
	before := fmt.Sprint(f.owner.Running("runnerd-shim"))
	commands()
	if now := fmt.Sprint(f.owner.Running("runnerd-shim")); now != before {
		f.t.Fatalf("the workload was stopped: %s, then %s", before, now)
	}
}

func TestSyncVolumeWarnsOfItsQuota(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startSyncCounter(t, 1)
	f.deployAlone()
	f.inVolume("fallocate -l $(($(df --output=avail . | tail -1) - 1024))K ballast")
	f.awaitOutput(f.owner, "% of the volume's space", "volumes")
	f.inVolume("rm ballast")
	f.awaitVolumeAlarm(api.AlarmVolumeFull, false)
	f.inVolume("seq $(($(df --output=iavail . | tail -1) - 100)) | xargs touch")
	f.awaitOutput(f.owner, "% of the volume's inodes", "volumes")
}

// corruptFile overwrites the first sector of a file as a bug in the kernel would, so that its checksum verifies.
func (f *syncCounter) corruptFile(name string) {
	f.run(f.owner, 0, "stop", "db")
	testenv.Eventually(f.t, "the holder to exit", func() bool { return len(f.owner.Running("mountd")) == 1 })

	// The last writes of the unmount may still be queued, and would replace the damage. A scrub waits for them.
	f.volume(0, "scrub")

	image := replicaPath(f.owner, "db-0/image")
	output, err := exec.Command("debugfs", "-R", "bmap "+name+" 0", image).Output()
	f.must(err)
	block, err := strconv.Atoi(strings.TrimSpace(string(output)))
	f.must(err)

	sector := bytes.Repeat([]byte("U"), 512)
	sum := binary.LittleEndian.AppendUint32(nil, crc32.Checksum(sector, crc32.MakeTable(crc32.Castagnoli)))
	f.must(overwriteAt(image, sector, block*4096), overwriteAt(replicaPath(f.owner, "db-0/checksums"), sum, block*8*4))
	f.run(f.owner, 0, "start", "db")
}

func TestSyncVolumeIsCheckedAndRepaired(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startSyncCounter(t, 1)
	f.allow()
	f.run(f.Cells[0], 0, "apply", "-f", f.file("replication sync; volume data /data"))
	f.served(f.Running(), "ok")
	f.countTo(2)
	f.inVolume("mkdir broken; echo precious >broken/file; sync -f .")
	f.withoutRestart(func() { f.volume(0, "fsck") })

	var usage []struct {
		Used      int `json:"used_bytes"`
		Allocated int `json:"allocated_bytes"`
	}
	f.must(json.Unmarshal([]byte(f.run(f.owner, 0, "volume", "df", "-o", "json")), &usage))
	if u := usage[0]; u.Used == 0 || u.Allocated < 64<<20 || u.Allocated > 128<<20 {
		t.Errorf("a nearly empty volume takes %+v", u)
	}

	f.corruptFile("/data/broken")
	f.expectCount(2)
	f.inVolume("! cat broken/file")
	f.awaitOutput(f.owner, "a check has found the file system damaged", "volumes")
	f.expectRefusal("is damaged", "volume", "fsck", "db")

	t.Log(f.volume(0, "fsck", "--repair"))
	f.served(f.Running(), "ok")
	f.countTo(3)
	f.inVolume("grep -r precious ../lost+found")

	// The repair is undone, and then the undoing.
	f.volume(0, "restore", f.awaitSnapshot("before repair", 1))
	f.expectCount(2)
	f.expectRefusal("is damaged", "volume", "fsck", "db")
	f.volume(0, "restore", f.awaitSnapshot("before restore", 1))
	f.expectCount(3)
	f.served(f.Running(), "ok")

	// A volume that cannot be mounted.
	const journal = "<8>"
	f.corruptFile(journal)
	f.awaitVolumeAlarm(api.AlarmVolumeDamaged, true)
	f.expectRefusal("is damaged", "volume", "fsck", "db")
	f.volume(0, "fsck", "--repair", "--no-undo")
	f.served(f.Running(), "ok")
	f.expectCount(3)
}
