package e2e

import (
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// loneVolume is a counter with backups on a cluster of one cell.
type loneVolume struct {
	crowdedFixture
	backups *backupFixture
}

func startLoneVolume(t *testing.T) loneVolume {
	f := crowdedFixture{startOnDisks(t, cluster.Options{Helpers: []string{"backup"}}, "blockd", "2000M"), 2000}
	f.owner = f.Cells[0]
	f.colloid(0, "release 1", f.applying("db", 1)...)

	backups := &backupFixture{f.volumeFixture, backupDirectory(t)}
	backups.configure(backups.destination, backupPassword)
	return loneVolume{f, backups}
}

// follow runs the command with some words that a text suggests, and returns its output.
func (f loneVolume) follow(exit int, text, words string, flags ...string) string {
	f.t.Helper()
	return f.colloid(exit, ".*", append(strings.Fields(adviceIn(f.t, text, words))[1:], flags...)...)
}

// flipBits stops the workload, and flips a bit at each place that a command of debugfs prints. In an inode, it hits a time.
func (f loneVolume) flipBits(requests ...string) {
	f.colloid(0, "", "stop", "db", "--wait")
	testenv.Eventually(f.t, "the holder to exit", func() bool { return len(f.owner.Running("mountd")) == 1 })
	f.volume(0, "scrub") // it waits for the queued writes

	image, err := os.OpenFile(replicaPath(f.owner, "db-0/image"), os.O_RDWR, 0)
	f.must(err)
	defer image.Close()

	for _, request := range requests {
		output, err := exec.Command("debugfs", "-R", request, image.Name()).Output()
		f.must(err)

		const accessTime = 8
		place := regexp.MustCompile(`(\d+)(?:, offset (\w+))?\s*$`).FindStringSubmatch(string(output))
		block, _ := strconv.ParseInt(place[1], 10, 64)
		offset, _ := strconv.ParseInt(place[2], 0, 64)
		offset += block*4096 + accessTime

		var b [1]byte
		image.ReadAt(b[:], offset)
		image.WriteAt([]byte{b[0] ^ 1}, offset)
	}
	f.colloid(0, "", "start", "db")
}

func TestABadSectorCostsALoneVolumeOnlyItsFile(t *testing.T) {
	t.Parallel()
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	needRestic(t)
	if !inPrivateMounts(t) {
		return
	}

	f := startLoneVolume(t)
	intact := f.colloid(0, `([0-9a-f]{12}) saved`, "backups", "now")
	f.in("db", "for name in before thumbnail after; do head -c 40K /dev/urandom >$name; done; cksum before after >sums")
	f.flipBits("bmap /data/thumbnail 3")
	f.served(f.Running(), "ok", "degraded")

	const verify = "cksum before after | cmp - sums"
	export := func(flags ...string) {
		directory := t.TempDir()
		f.colloid(1, "data/thumbnail", append([]string{"volumes", "export", "db", directory + "/db.tar"}, flags...)...)
		f.must(shellIn(directory, "tar -xf db.tar; cd data; test ! -e thumbnail; "+verify))
	}
	export()

	f.colloid(1, "saved.*data/thumbnail", "backups", "now")
	f.colloid(1, "saved.*data/thumbnail", "backups", "now", "--full")
	export("--from", "latest")
	status := f.awaitOutput(f.owner, "data/thumbnail", "status")
	if output := f.follow(1, status, "fsck"); !strings.Contains(output, "data/thumbnail") {
		t.Error("the repair does not name the file")
	}
	f.inVolume(verify + "; ! cat thumbnail")

	refusal := f.colloid(1, ".*data/thumbnail.*"+intact+".*", "restore", "db", "--yes")
	f.inVolume("rm thumbnail before; sync -f .")
	f.awaitVolumeAlarm(api.AlarmVolumeSectorsLost, false)
	f.colloid(0, "saved", "backups", "now")
	f.awaitVolumeAlarm(api.AlarmBackupLacksSectors, false)

	if output := f.follow(1, refusal, "--accept-damage", "--yes"); !strings.Contains(output, "data/thumbnail") {
		t.Error("the restore does not name the file")
	}
	f.in("db", verify)
}

func TestABackupNamesADirectoryThatHasLostItsEntries(t *testing.T) {
	t.Parallel()
	testenv.Full(t)
	needRestic(t)
	if !inPrivateMounts(t) {
		return
	}

	f := startLoneVolume(t)
	f.in("db", "mkdir uploads; echo a >uploads/a; echo b >table")
	f.flipBits("bmap /data/uploads 0", "bmap /data/table 0")
	f.served(f.Running(), "ok", "degraded", "damaged")

	f.colloid(1, "saved.*data/table.*data/uploads", "backups", "now")
	f.colloid(1, `lost\+found.*data/table`, "restore", "db", "--accept-damage", "--yes")
}

func TestARepairRecoversTheLostSectorsOfALoneFileSystem(t *testing.T) {
	t.Parallel()
	testenv.Full(t)
	needRestic(t)
	if !inPrivateMounts(t) {
		return
	}

	f := startLoneVolume(t)
	f.in("db", "mkdir files; for n in $(seq 64); do echo $n >files/$n; done; cksum files/* >sums")

	// No write or discard ever reaches the far end of a quiet volume's journal, or an unused inode.
	f.flipBits("imap /data/files/40", "bmap <8> 8000", "imap <200>")
	f.served(f.Running(), "ok", "degraded", "damaged")
	f.volume(1, "scrub")

	f.follow(0, f.awaitOutput(f.owner, "no intact copy", "status"), "--repair")
	f.in("db", "cksum files/* | cmp - sums")
	f.volume(0, "scrub")
	f.colloid(0, "saved", "backups", "now")
}

func TestARestoreOfADamagedLoneVolumeLeadsToItsRescue(t *testing.T) {
	t.Parallel()
	testenv.Full(t)
	needRestic(t)
	if !inPrivateMounts(t) {
		return
	}

	f := startLoneVolume(t)
	f.colloid(0, "saved", "backups", "now")
	f.in("db", "echo newest >file; sync -f .")
	f.volume(0, "scrub")
	f.must(shellIn(replicaPath(f.owner, "db-0"), "rm checkpoint*"))
	_, err := f.owner.KillProgram("blockd")
	f.must(err)
	f.awaitOutput(f.owner, "rescues the readable data", "status")

	refusal := f.colloid(1, ".*", "restore", "db", "--yes")
	warning := f.follow(0, refusal, "volumes", "--yes")
	if strings.Contains(warning, "?") || strings.Contains(refusal, "volumes rm") {
		t.Error("the advice is illegible or harmful")
	}

	f.follow(0, warning, "volumes")
	f.in("db", "grep newest file")
	f.colloid(0, "saved", "backups", "now")
}

// Without its checkpoint and its superblock, a replica does not even know its size, so nothing can be rescued.
func TestTheAdviceForALoneVolumeBeyondRescueLeadsToItsBackup(t *testing.T) {
	t.Parallel()
	testenv.Full(t)
	needRestic(t)
	if !inPrivateMounts(t) {
		return
	}

	f := startLoneVolume(t)
	f.in("db", "echo saved >file; sync -f .")
	f.colloid(0, "saved", "backups", "now")
	f.volume(0, "scrub")
	f.must(shellIn(replicaPath(f.owner, "db-0"), "rm checkpoint*; dd if=/dev/zero of=image bs=4k count=1 conv=notrunc"))
	_, err := f.owner.KillProgram("blockd")
	f.must(err)
	f.awaitOutput(f.owner, "`colloid restore PROJECT` says how", "status")

	refusal := f.colloid(1, "delete the volume's workloads.*", "restore", "db", "--yes")
	f.colloid(0, "", "delete", "db")
	f.awaitOutput(f.owner, "db-0 removed", strings.Fields(adviceIn(t, refusal, "volumes rm"))[1:]...)
	f.colloid(0, "", "restore", "db", "--yes", "--wait")
	f.in("db", "grep saved file")
}

func TestANewIntervalInterruptsNoBackup(t *testing.T) {
	t.Parallel()
	testenv.Full(t)
	needRestic(t)
	if !inPrivateMounts(t) {
		return
	}

	f := startLoneVolume(t)
	f.in("db", "write table 3")
	backup := f.owner.CLI(t.Context(), "backups", "now")
	backup.Stderr = t.Output()
	f.must(backup.Start())

	f.backups.awaitStatus("the backup to begin", func(s *api.Status) bool { return len(s.Backups) > 0 && s.Backups[0].Requested })
	f.backups.configure(f.backups.destination, backupPassword, "every 1h")
	f.must(backup.Wait())
	f.backups.awaitStatus("the new interval", func(s *api.Status) bool { return s.Backups[0].EverySeconds == 3600 })
}
