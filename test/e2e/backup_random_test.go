package e2e

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// backupHistory changes a volume at random, and knows the files that it and each of its snapshots and backups must have.
type backupHistory struct {
	*backupFixture
	disks  *syncFixture
	random *rand.Rand

	sizeMiB   int
	present   string            // the output of sumFiles
	snapshots map[string]string // by ID
	backups   map[string]string // by ID
}

const (
	sumFiles = "find . -name 'file*' -type f | sort | xargs -r sha256sum"
	// historyBackupsMax is below the number of backups that can be requested in a day.
	historyBackupsMax = 95
)

// COLLOID_BACKUP_TIME sets the duration. COLLOID_BACKUP_SEED repeats a random sequence, though not its timing.
func TestEveryBackupOfARandomHistoryRestoresWithoutColloid(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	needRestic(t)
	t.Parallel()
	testenv.Admit(t, testenv.Heavy)
	if !inPrivateMounts(t) {
		return
	}

	seed, seedErr := strconv.ParseUint(cmp.Or(os.Getenv("COLLOID_BACKUP_SEED"), fmt.Sprint(time.Now().Unix())), 10, 64)
	duration, durationErr := time.ParseDuration(cmp.Or(os.Getenv("COLLOID_BACKUP_TIME"), testenv.Size("2m", "30m")))
	t.Logf("COLLOID_BACKUP_SEED=%d", seed)

	cells := startOnDisks(t, cluster.Options{Helpers: []string{"backup"}}, "blockd", "3G", "3G", "3G")
	cells.must(seedErr, durationErr)
	h := &backupHistory{backupFixture: &backupFixture{cells.volumeFixture, backupDirectory(t)}, disks: &syncFixture{},
		random: rand.New(rand.NewPCG(seed, 0)), sizeMiB: 128, snapshots: map[string]string{}, backups: map[string]string{}}
	h.disks.fixture = cells.fixture
	h.must(shellIn(h.Directory, "for n in 1 2 3; do ln cell-$n.disk cell-$n/disk; done"))

	h.resize()
	h.configure(h.destination, backupPassword, "keep_all 2m")
	h.write()
	h.backUp("--full")

	steps := map[string]func(){
		"write": h.write, "large write": h.writeMuch, "trim": h.trim, "resize": h.resize, "import": h.importFiles,
		"snapshot": h.snapshot, "rollback": h.rollBack, "restore": h.restore, "export": h.export,
		"power cut": h.cutPower, "rescue": h.rescue,
		"backup": func() { h.backUp() }, "second backup": func() { h.backUp() }, "full backup and pruning": func() { h.backUp("--full") },
	}

	counts := map[string]int{}
	names := slices.Sorted(maps.Keys(steps))
	for began := time.Now(); time.Since(began) < duration; {
		h.random.Shuffle(len(names), func(i, k int) { names[i], names[k] = names[k], names[i] })
		for _, name := range names {
			if time.Since(began) > duration {
				break
			}

			cells.watchdog.Reset(3 * syncWatchdogPeriod)
			t.Logf("%v: %s", time.Since(began).Round(time.Second), name)
			steps[name]()
			h.compare("the volume", h.look(), h.present)
			counts[name]++

			time.Sleep(time.Until(began.Add(duration / historyBackupsMax * time.Duration(len(h.backups)))))
		}
	}

	kept := h.requested()
	for _, b := range kept {
		cells.watchdog.Reset(syncWatchdogPeriod)
		h.check(b.ID)
	}

	t.Logf("steps: %v; %d of %d backups are left", counts, len(kept), len(h.backups))
	if len(kept) == len(h.backups) && duration >= 10*time.Minute {
		t.Error("no backup has been pruned")
	}
}

func (h *backupHistory) compare(what, got, want string) {
	h.t.Helper()
	if got != want {
		h.t.Fatalf("%s has\n%s\nwant\n%s", what, got, want)
	}
}

func (h *backupHistory) sumsIn(directory string) (string, error) {
	command := exec.Command("sh", "-ec", sumFiles)
	command.Dir = directory
	output, err := command.Output()
	return string(output), err
}

func (h *backupHistory) awaitReplicas() {
	h.awaitStatus("three current replicas", func(s *api.Status) bool {
		if len(s.Volumes) == 0 {
			return false
		}

		current := slices.DeleteFunc(s.Volumes[0].Replicas, func(r api.VolumeReplica) bool { return !r.Current || !r.Reachable })
		return len(current) == len(h.Cells)
	})
}

// look returns the checksums of the volume's files.
func (h *backupHistory) look() (sums string) {
	h.wait("the files", func(context.Context) (err error) {
		h.awaitReplicas()
		h.served(h.Running(), "ok")
		sums, err = h.sumsIn(h.owner.Directory + "/mountd/groups/db-0/live/data")
		return err
	})
	return sums
}

func (h *backupHistory) change(script string) {
	h.inVolume(script + "; sync -f .")
	h.present = h.look()
}

func (h *backupHistory) writing() string {
	return fmt.Sprintf("dd if=/dev/urandom of=file%d bs=4k seek=%d count=%d conv=notrunc", h.random.IntN(8), h.random.IntN(512), 1+h.random.IntN(256))
}

func (h *backupHistory) write() { h.change(h.writing() + "; " + h.writing()) }

// writeMuch sometimes changes enough for an upload of its own.
func (h *backupHistory) writeMuch() {
	sizes := []int{0, 0, 5, 34}
	h.change(fmt.Sprintf("head -c %dM /dev/urandom >file-large", sizes[h.random.IntN(len(sizes))]))
}

func (h *backupHistory) trim() {
	h.change(fmt.Sprintf("touch file%[1]d; fallocate --punch-hole --offset %[2]dK --length 600K file%[1]d; rm -f file%[3]d; sync -f .; fstrim ..",
		h.random.IntN(8), h.random.IntN(1024), h.random.IntN(8)))
}

// resize grows the device. Without CAP_SYS_RESOURCE, the file system follows only at the next import, and further growth waits for that.
func (h *backupHistory) resize() {
	h.sizeMiB += 1 + h.random.IntN(9)
	file := (&syncCounter{volumeFixture: h.volumeFixture}).file(fmt.Sprintf("volume data /data size=%dmb", h.sizeMiB))
	h.colloid("apply", allowTemporary, "-f", file)
	h.awaitStatus("the new size", func(s *api.Status) bool {
		isRefused := slices.ContainsFunc(s.Alarms, func(a api.Alarm) bool { return strings.Contains(a.Text, "CAP_SYS_RESOURCE") })
		return isRefused || (len(s.Volumes) > 0 && s.Volumes[0].Capacity >= uint64(h.sizeMiB)<<20)
	})
	h.look()
}

// colloid runs a command that may take minutes.
func (h *backupHistory) colloid(arguments ...string) string {
	h.t.Helper()
	output, err := h.Cells[0].CLI(h.t.Context(), arguments...).CombinedOutput()
	if err != nil {
		h.t.Fatalf("colloid %v: %v\n%s", arguments, err, output)
	}
	return string(output)
}

func (h *backupHistory) importFiles() {
	directory := h.t.TempDir()
	h.must(shellIn(directory, "mkdir -m 777 data; (cd data; "+h.writing()+"; "+h.writing()+"); tar -cf new.tar data"))
	h.colloid("volumes", "import", "db", directory+"/new.tar")

	var err error
	h.present, err = h.sumsIn(directory + "/data")
	h.must(err)
}

func (h *backupHistory) snapshot() {
	id := regexp.MustCompile(`(\w+) committed`).FindStringSubmatch(h.colloid("volumes", "snapshot", "db"))[1]
	h.snapshots[id] = h.present
}

func (h *backupHistory) rollBack() {
	if len(h.snapshots) == 0 {
		h.snapshot()
		h.write()
	}

	ids := slices.Sorted(maps.Keys(h.snapshots))
	id := ids[h.random.IntN(len(ids))]
	h.colloid("volumes", "restore", "db", id)
	h.present = h.snapshots[id]
}

// requested lists the backups, except for one that the schedule may have made at midnight.
func (h *backupHistory) requested() []api.Backup {
	return slices.DeleteFunc(h.list(), func(b api.Backup) bool { return !b.Requested })
}

// anyBackup returns a backup that pruning has left. backUp has waited for that pruning.
func (h *backupHistory) anyBackup() string {
	kept := h.requested()
	return kept[h.random.IntN(len(kept))].ID
}

func (h *backupHistory) restore() {
	id := h.anyBackup()
	h.colloid("volumes", "restore", "db", "--from", id, "--yes", fmt.Sprint("--no-undo=", h.random.IntN(2) == 0))
	h.present = h.backups[id]
}

func (h *backupHistory) export() {
	id, directory := h.anyBackup(), h.t.TempDir()
	defer os.RemoveAll(directory)

	h.colloid("volumes", "export", "db", directory+"/old.tar", "--from", id)
	h.must(shellIn(directory, "tar -xf old.tar"))
	sums, err := h.sumsIn(directory + "/data")
	h.must(err)
	h.compare("the export of backup "+id, sums, h.backups[id])
}

// cutPower hits one, two or all hosts while another file is being written.
func (h *backupHistory) cutPower() {
	h.write()
	h.inVolume("dd if=/dev/urandom of=unsynced bs=1M count=2 oflag=direct")

	var victims []*cluster.Cell
	for _, i := range h.random.Perm(len(h.Cells))[:1+h.random.IntN(len(h.Cells))] {
		victims = append(victims, h.Cells[i])
	}
	h.disks.powerOff(victims...)
	h.disks.powerOn(victims...)
	h.must(cluster.WaitSyncCells(h.t.Context(), h.Cells))
	h.awaitIdleUnits()
}

// rescue damages all replicas, and continues from one. Only this step may leave files that the test has not seen.
func (h *backupHistory) rescue() {
	h.write()
	h.count()
	for _, cell := range h.Cells {
		cell.Pause()
	}
	for _, cell := range h.Cells {
		h.saveSuperblock(cell)
		h.must(shellIn(replicaPath(cell, "db-0"), "rm checkpoint*; sync ."))
	}
	h.disks.powerOff(h.Cells...)
	h.disks.powerOn(h.Cells...)
	h.must(cluster.WaitSyncCells(h.t.Context(), h.Cells))

	h.awaitOutput(h.Cells[0], "accept a possible loss", "volumes")
	if output := h.colloid("volumes", "promote", "db", "--yes"); !strings.Contains(output, "may be damaged") {
		h.t.Fatalf("the rescue announces no damage:\n%s", output)
	}

	// The command offers two ways on: to check the rescued data, or to restore a backup.
	h.awaitReplicas()
	succeeds := func(arguments ...string) bool { return h.Cells[0].CLI(h.t.Context(), arguments...).Run() == nil }
	succeeds("volumes", "scrub", "db") // it finds all lost sectors
	if succeeds("volumes", "fsck", "db", "--repair") {
		h.present = h.look()
	} else {
		h.t.Log("the rescued volume is damaged")
		h.restore()
	}

	clear(h.snapshots)
	h.must(shellIn(h.Directory, "rm -rf cell-?/blockd/groups/*.retired-*"))
	h.awaitIdleUnits()
}

// saveSuperblock writes the first block of a replica's image to its disk. Only the log has the superblock of a recent import,
// and a replica that loses both cannot be rescued.
func (h *backupHistory) saveSuperblock(cell *cluster.Cell) {
	image, err := os.Open(replicaPath(cell, "db-0/image"))
	h.must(err)
	defer image.Close()

	h.must(unix.SyncFileRange(int(image.Fd()), 0, 4096, unix.SYNC_FILE_RANGE_WRITE_AND_WAIT))
}

func (h *backupHistory) awaitIdleUnits() {
	const quietTime = 3 * time.Second // a unit is idle for a moment between a backup and its pruning
	busy := time.Now()
	h.awaitStatus("idle backup units", func(s *api.Status) bool {
		if slices.ContainsFunc(s.Backups, func(host api.BackupHost) bool { return host.State != api.BackupIdle }) {
			busy = time.Now()
		}
		return time.Since(busy) > quietTime
	})
}

func (h *backupHistory) backUp(flags ...string) {
	id := savedID(h.colloid(append([]string{"backups", "now"}, flags...)...))
	h.backups[id] = h.present
	h.awaitIdleUnits()
	h.check(id)
}

// check restores a backup with the commands in the reference.
func (h *backupHistory) check(id string) {
	const marker = "checksums:\n"
	script := `trap "rm -rf $PWD/*" EXIT` + "\n" + withResticAlone(h.t, id, "db-0", true) + "cd data; echo " + marker + sumFiles
	output, err := h.restic(h.destination, script)
	h.must(err)

	_, sums, _ := strings.Cut(output, marker)
	h.compare("backup "+id, sums, h.backups[id])
}
