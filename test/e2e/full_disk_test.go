package e2e

import (
	"encoding/json"
	"fmt"
	"io"
	"regexp"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

// startFiller runs a process of root that takes all free space, and whatever is freed later. It also runs after a boot.
const startFiller = `cat >/etc/systemd/system/filler.service <<END
[Service]
ExecStart=/bin/sh -c 'while :; do fallocate -l 1T /var/huge.log; cat /dev/zero >>/var/huge.log; sleep 0.5; done 2>/dev/null'
[Install]
WantedBy=multi-user.target
END
systemctl -q enable filler; sync -f /etc; systemctl start filler
until [ $(stat -f -c %f /) -lt 32768 ]; do sleep 0.1; done`

// startUpload returns when a long write is under way. The file first takes as many blocks as it can get, so that the file system
// cannot refuse the write when it learns of the full disk.
const startUpload = `touch upload; fallocate --keep-size -l 600M upload || true
dd if=/dev/urandom of=upload bs=1M count=600 conv=notrunc oflag=dsync >/dev/null 2>&1 &
until [ $(stat -c %s upload) -gt 4000000 ]; do sleep 0.1; done`

const (
	isVolumeMounted = "grep -q shop-data-0/live /proc/mounts"
	overwriteTable  = "timeout 90 dd if=/dev/urandom of=table bs=1M count=100 conv=notrunc,fsync"
)

func TestRootFillsTheDiskOfOneHost(t *testing.T)   { rootFillsTheDisks(t, 1) }
func TestRootFillsTheDisksOfTwoHosts(t *testing.T) { rootFillsTheDisks(t, 2) }

// rootFillsTheDisks makes its checks while the disks are full, and ends the shortage only as status advises.
func rootFillsTheDisks(t *testing.T, hosts int) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()

	l := loneHost{startHosts(t, hosts)}
	l.write("compose.yaml", witnessedProject)
	l.shell(witnessedImageScript)
	l.shell("colloid init root@host1 --packages v1")
	if hosts == 2 {
		l.shell("colloid cells add root@host2 --packages v1")
	}
	l.shell("colloid up --build --wait")

	owner := l.awaitMount()
	l.on(owner, inData(overwriteTable+"; echo before >marker; sync -f ."))
	kept := strings.Fields(l.shell("colloid volumes snapshot shop-data"))[0]
	l.on(owner, inData("echo later >marker; sync -f ."))
	spare := strings.Fields(l.shell("colloid volumes snapshot shop-data"))[0]
	l.on(owner, inData("echo precious >marker; sync -f ."))
	l.awaitOn(owner, "colloid volumes | grep ' ok '")

	l.step("no write waits for long", func() {
		l.fillEndingWith(owner, "true")
		l.awaitAlarm(owner, "the volume cannot grow")
		l.on(owner, inData("sleep 3; "+overwriteTable+" && exit 1; test $? != 124"))
		l.expectShortage("precious")
	})

	l.step("commands", func() {
		l.expect(1, "colloid volumes snapshot shop-data", "a disk is full")
		l.shell("colloid volumes export shop-data - --stop | tar -xO --wildcards '*marker'", "precious")
		l.shell("colloid volumes rm-snapshot shop-data "+spare, "deleted")
		l.shell("colloid volumes restore shop-data "+kept+" --no-undo --yes", "restored")
		l.expectShortage("before")
		owner = l.freeAdvisedSpace("before")
		l.awaitOn(owner, "colloid volumes | grep ' ok '")
	})

	// A busy volume has accepted writes for which the disk then has no space, not even in the replay after a power cut.
	l.step("a power cut", func() {
		l.on(owner, inData("echo newest >marker; sync -f ."))
		l.fillEndingWith(owner, inData(startUpload))
		l.awaitAlarm(owner, "takes no writes")

		l.check(l.hosts.Each(func(h *cluster.Host) error { return h.PowerOff() }))
		l.check(l.hosts.Each(func(h *cluster.Host) error { return h.PowerOn(t.Context()) }))
		l.expectShortage("newest")
		l.on(owner, `systemctl stop colloid.target; while pgrep -x blockd; do sleep 0.2; done
			/usr/lib/colloid/blockd export /var/lib/colloid/blockd/groups/shop-data-0 /dev/shm/image
			grep -qa newest /dev/shm/image; rm /dev/shm/image; systemctl start colloid.target`)
		l.freeAdvisedSpace("newest")
	})

	l.shell("colloid volumes history shop-data", kept)
}

// fillEndingWith fills all disks. The owner comes last, after a script, because the volume would leave it for a host with space.
func (l loneHost) fillEndingWith(owner *cluster.Host, script string) {
	l.t.Helper()
	for _, h := range l.hosts.All {
		if h != owner {
			l.on(h, startFiller)
			l.awaitAlarm(owner, h.Name+" has free space for only 0 MiB")
		}
	}

	l.on(owner, script+"\ncd /\n"+startFiller)
}

// freeAdvisedSpace frees as much as status asks for, and returns the host on which the service then runs.
func (l loneHost) freeAdvisedSpace(marker string) *cluster.Host {
	l.t.Helper()
	amounts := map[*cluster.Host]string{}
	for _, h := range l.hosts.All {
		advice := regexp.MustCompile(`(\d+) MiB on ` + h.Name)
		amounts[h] = advice.FindStringSubmatch(l.awaitAlarm(h, " MiB on "+h.Name))[1]
	}
	for h, amount := range amounts {
		l.on(h, fmt.Sprintf("systemctl stop filler; truncate -s -%sM /var/huge.log", amount))
	}

	owner := l.awaitMount()
	l.on(owner, inData("grep "+marker+" marker; "+overwriteTable))
	return owner
}

// awaitMount returns the host on which the service runs with its volume.
func (l loneHost) awaitMount() *cluster.Host {
	l.t.Helper()
	l.awaitOn(l.host(1), "colloid status | grep '^shop-db .* 1/1 '")
	for _, h := range l.hosts.All {
		if _, err := l.run(h, isVolumeMounted); err == nil {
			return h
		}
	}

	l.t.Fatal("no host has mounted the volume")
	return nil
}

// expectShortage checks that the service is stopped for a reason that status shows, and that its data can be exported.
func (l loneHost) expectShortage(marker string) {
	l.t.Helper()
	l.awaitAlarm(l.host(1), "cannot be mounted")
	l.shell("colloid volumes export shop-data - | tar -xO --wildcards '*marker'", marker)

	// A mount that waits for space would be stuck in this step.
	l.onAll("for i in 1 2 3 4 5; do sleep 1; if pgrep -af '[m]ountd mount ' || " + isVolumeMounted + "; then exit 1; fi; done")
}

func (f *backupFixture) deleteSnapshots() {
	var history struct{ Snapshots []struct{ ID string } }
	f.must(json.Unmarshal([]byte(f.volume(0, "history", "-o", "json")), &history))
	for _, s := range history.Snapshots {
		f.volume(0, "rm-snapshot", s.ID)
	}
}

// An operator's deletion stands in for an eviction, whose instant a test cannot choose.
func TestExportsAndBackupsThatLoseTheirSnapshot(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startDiskBackups(t, "1g")
	f.now()
	f.fill("large", 80)

	var complaint strings.Builder
	export := f.owner.CLI(t.Context(), "volumes", "export", "db", "-")
	export.Stderr = &complaint
	archive, err := export.StdoutPipe()
	f.must(err)
	f.must(export.Start())
	_, err = io.CopyN(io.Discard, archive, 1<<20)
	f.must(err)

	f.deleteSnapshots()
	io.Copy(io.Discard, archive)
	if err := export.Wait(); err == nil || !strings.Contains(complaint.String(), "deleted it while it was being read") {
		t.Errorf("the export has ended with %v: %s", err, &complaint)
	}

	for _, file := range []string{"segments", "differences"} {
		saved := make(chan error, 1)
		go func() {
			_, err := f.owner.Command(t.Context(), "backups", "now", fmt.Sprint("--full=", file == "segments"))
			saved <- err
		}()

		_, restic := f.awaitRestic("--stdin-filename=" + file)
		f.must(unix.Kill(restic, unix.SIGSTOP))
		f.deleteSnapshots()
		f.must(unix.Kill(restic, unix.SIGCONT))
		f.must(<-saved)

		f.inVolume("cksum large >sum")
		id := savedID(f.backup(0, "now"))
		f.inVolume("echo wrong >>large")
		f.backup(0, "volume", "restore", "db", "--from", id, "--yes")
		f.served(f.Running(), "ok")
		f.inVolume("cksum large | cmp - sum")

		f.backup(0, "now")
		f.fill("large", 12)
	}
}
