package e2e

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/e2e/debimage"
)

// startDamagedPhotos saves 40 photos, and changes one byte of one at the destination. It returns the backup and a function that runs
// a script with a restic that can repair packs.
func startDamagedPhotos(t *testing.T) (f *backupFixture, id string, repair func(script string)) {
	directory := filepath.Dir(debimage.Installed(t, "conda/restic/bin/restic"))
	f = startDiskBackups(t, "1g")
	repair = func(script string) { t.Log(f.inRepository(fmt.Sprintf("PATH=%s:$PATH\n%s", directory, script))) }

	f.inVolume("for n in $(seq 40); do head -c 1M /dev/urandom >photo$n; done; md5sum photo* >" + f.Directory + "/sums")
	id = f.now()
	f.backup(0, "verify")
	f.awaitStatus("the time of the check", func(s *api.Status) bool { return !s.Volumes[0].BackupVerified.IsZero() })

	// Only photos do not compress. Any other blob, such as zeros, would return with the next backup.
	repair(`tree=$(restic snapshots --no-lock --json --path /segments.tar | jq -r '.[0].tree')
		for index in $(ls $RESTIC_REPOSITORY/index); do restic cat --no-lock index $index; done >indexes
		jq '.packs[].blobs[] | select(.length >= (.uncompressed_length // error("the repository does not compress"))) | .id' indexes >photos
		blob=$(restic cat --no-lock --quiet blob $tree |
			jq -r --slurpfile photos photos '.nodes[0].content | map(select(IN($photos[]))) | .[length / 2 | floor]')
		set -- $(jq -r --arg blob $blob '.packs[] | .id as $pack | .blobs[] | select(.id == $blob) | $pack, .offset' indexes)
		printf damage | dd of=$RESTIC_REPOSITORY/data/${1:0:2}/$1 bs=1 seek=$(($2 + 20)) conv=notrunc`)
	return f, id, repair
}

const repairPacks = `restic check --read-data >advice 2>&1 || true; grep '^restic repair packs' advice | sh`

func TestThePrintedRemedyHealsDamagedBackups(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()
	debimage.Installed(t, "conda/restic/bin/restic")
	if !inPrivateMounts(t) {
		return
	}

	f, id, repair := startDamagedPhotos(t)

	// A restore reads only the segments that the volume lacks.
	intact := strings.Fields(f.volume(0, "snapshot"))[0]
	f.inVolume("rm photo*; sync -f .; fstrim ..")
	f.backupFails("colloid backups verify", "restore", "db", "--yes")
	f.volume(0, "restore", intact)
	f.awaitAlarm("db-0 cannot be restored from backup "+id, true)

	// restic believes that it has the photo, so even a new base has the damage.
	f.backupFails("restic repair packs", "now", "--full")

	repair(repairPacks)
	f.now()
	repair("restic repair snapshots --forget")
	f.backup(0, "verify")
	f.awaitAlarm("cannot be restored", false)

	f.inVolume("rm photo*")
	f.backup(0, "restore", "db", "--yes", "--from", id)
	f.inVolume("md5sum -c " + f.Directory + "/sums")
}

func TestADamagedBackupGivesItsUndamagedFiles(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	debimage.Installed(t, "conda/restic/bin/restic")
	if !inPrivateMounts(t) {
		return
	}

	f, id, repair := startDamagedPhotos(t)
	f.inVolume("rm photo*; sync -f .; fstrim ..")
	f.backupFails("restic repair packs", "verify")
	f.backupFails("only after the repair", "restore", "db", "--yes", "--from", id, "--accept-damage")

	repair(repairPacks)
	f.now()
	repair("restic repair snapshots --forget")
	f.backupFails("the newest backup is intact", "verify")
	f.awaitAlarm("earlier backups", true)
	f.backupFails("cannot be restored", "restore", "db", "--yes", "--from", id)

	for _, command := range []string{"restore db", "volumes restore db --no-undo"} {
		output := f.backup(1, append(strings.Fields(command), "--yes", "--from", id, "--accept-damage")...)
		named := regexp.MustCompile(`photo\d+`).FindAllString(output, -1)
		if len(named) == 0 || len(named) > 16 {
			t.Fatalf("the restore names %v", named)
		}
		f.inVolume(fmt.Sprintf("grep -Evw '%s' %s/sums | md5sum -c; rm photo*", strings.Join(named, "|"), f.Directory))
	}
}
