package e2e

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/test/cluster"
)

// syncFault causes a fault and repairs it. It need not wait for the volume to recover.
type syncFault struct {
	name   string
	weight int // its share of a random run
	run    func(*syncFixture)
}

var syncFaults = []syncFault{
	{"cut-owner", 6, (*syncFixture).cutOwner},
	{"cut-some", 7, (*syncFixture).cutSome},
	{"cut-all", 5, (*syncFixture).cutAll},
	{"cut-in-catch-up", 4, (*syncFixture).cutDuringCatchUp},
	{"pause-owner", 3, func(f *syncFixture) { f.isolateOwner(f.pause) }},
	{"pause-any", 4, func(f *syncFixture) { f.isolateBriefly(f.pause) }},
	{"one-way-owner", 4, func(f *syncFixture) { f.isolateOwner(f.deafen) }},
	{"one-way-any", 5, func(f *syncFixture) { f.isolateBriefly(f.deafen) }},
	{"partition-owner", 1, func(f *syncFixture) { f.isolateOwner(f.disconnect) }},
	{"kill-blockd", 2, func(f *syncFixture) { f.restartDaemon("blockd", unix.SIGKILL) }},
	{"upgrade-blockd", 1, func(f *syncFixture) { f.restartDaemon("blockd", unix.SIGUSR2) }},
	{"kill-mountd", 1, func(f *syncFixture) { f.restartDaemon("mountd", unix.SIGKILL) }},
	{"kill-meshd", 1, func(f *syncFixture) { f.restartDaemon("meshd", unix.SIGKILL) }},
	{"kill-holder", 1, (*syncFixture).killHolder},
	{"drain", 1, (*syncFixture).drainOwner},
	{"replace-disk", 1, (*syncFixture).replaceDisk},
	{"revert-disk", 1, (*syncFixture).revertDisk},
	{"rot-disk", 3, (*syncFixture).rotDisk},
	{"flip-bits", 3, (*syncFixture).flipBits},
	{"truncate-file", 3, (*syncFixture).truncateFile},
	{"busy-catch-up", 2, (*syncFixture).catchUpUnderWrites},
	{"freeze-disk", 1, (*syncFixture).freezeDisk},
	{"cut-on-full-disks", 2, (*syncFixture).cutOnFullDisks},
	{"fill-disks", 1, (*syncFixture).fillDisks},
	{"export-import", 1, (*syncFixture).exportAndImport},
}

const fullTierFaults = "cut-owner kill-blockd cut-all pause-owner one-way-owner cut-in-catch-up revert-disk drain rot-disk"

func (f *syncFixture) sleepUpTo(limit time.Duration) {
	time.Sleep(time.Duration(f.random.Int64N(int64(limit))))
}

func (f *syncFixture) pick(cells []*cluster.Cell) *cluster.Cell {
	return cells[f.random.IntN(len(cells))]
}

// powerOff kills cells and discards their unsynced writes.
func (f *syncFixture) powerOff(cells ...*cluster.Cell) {
	const ext4Shutdown, noLogFlush = 0x8004587d, 2
	for _, cell := range cells {
		cell.Pause()
	}
	for _, cell := range cells {
		mount, err := os.Open(filepath.Join(cell.Directory, "blockd"))
		f.must(err, unix.IoctlSetPointerInt(int(mount.Fd()), ext4Shutdown, noLogFlush), mount.Close(), cell.PowerOff())
	}
}

func (f *syncFixture) powerOn(cells ...*cluster.Cell) {
	for _, cell := range cells {
		f.must(shellIn(cell.Directory, "mount -o loop disk blockd"), cell.PowerOn(f.t.Context()))
	}
}

func (f *syncFixture) cutOwner() {
	victim := f.owner
	f.powerOff(victim)
	f.awaitWrites()
	f.powerOn(victim)
}

// cutSome reboots one or two cells, at any stage of the failover that this may cause.
func (f *syncFixture) cutSome() {
	victims := []*cluster.Cell{f.pick(f.Cells)}
	f.powerOff(victims[0])
	if f.random.IntN(2) == 0 {
		f.sleepUpTo(3 * time.Second)
		victims = append(victims, f.pick(f.Running()))
		f.powerOff(victims[1])
	}

	f.sleepUpTo(2 * time.Second)
	f.powerOn(victims...)
}

// cutAll leaves the owner off at first, so that the data must come from the disks of the other replicas.
func (f *syncFixture) cutAll() {
	victim := f.owner
	others := f.others()

	// The directory exists only while the volume is mounted. The write fails if the last fault has just moved the volume.
	marker := rand.Text()
	err := shellIn(victim.Directory, "echo "+marker+" | dd of=mountd/groups/db-0/live/lost+found/"+marker[:8]+" conv=fsync")
	f.powerOff(f.Cells...)
	f.powerOn(others...)
	if err == nil {
		f.expectInLog(marker, others)
	}

	f.awaitOwnerOrLoss()
	f.awaitWrites()
	if f.t.Failed() {
		f.verify()
	}

	f.powerOn(victim)
}

// expectInLog looks for a recently flushed text on the followers' disks. Unlike the clients' check, this one also has a
// result if the volume or a database never starts again.
func (f *syncFixture) expectInLog(text string, followers []*cluster.Cell) {
	for _, cell := range followers {
		log, err := os.ReadFile(filepath.Join(cell.Directory, "blockd/groups/db-0/log"))
		if errors.Is(err, os.ErrNotExist) { // the replica is being rebuilt
			continue
		}
		f.must(err)
		if bytes.Contains(log, []byte(text)) {
			return
		}
	}

	f.t.Error(lostFlush)
}

// awaitOwnerOrLoss waits for an owner. If the cluster itself finds that writes are missing, the test fails, but forces a
// recovery to show the clients' losses.
func (f *syncFixture) awaitOwnerOrLoss() {
	f.wait("an owner", func(ctx context.Context) error {
		cell := f.Running()[0]
		result, err := cell.Run(ctx, "volumes")
		switch output := result.Output + result.Errors; {
		case strings.Contains(output, "lacks acknowledged writes"), strings.Contains(output, "damaged"):
			f.t.Errorf("the volume refuses to start:\n%s", output)
			f.promoteAny()
		case !strings.Contains(output, " degraded "):
			return errors.Join(errors.New(output), err)
		}

		return nil
	})
}

func (f *syncFixture) promoteAny() {
	f.wait("a forced recovery", func(ctx context.Context) error {
		result, err := f.pick(f.Running()).Run(ctx, "volume", "promote", "db", "--yes")
		if err == nil && result.Exit != 0 {
			err = fmt.Errorf("%s", result.Errors)
		}
		return err
	})
}

// cutDuringCatchUp makes a follower miss more writes than the log holds. While it copies them, any cell fails.
func (f *syncFixture) cutDuringCatchUp() {
	f.served(f.Running(), "ok")
	behind := f.pick(f.others())
	victim := f.pick([]*cluster.Cell{f.owner, f.owner, f.pick(f.Cells)})
	f.powerOff(behind)
	f.writeBallast()
	f.powerOn(behind)
	f.awaitCopy(behind)
	f.powerOff(victim)
	if victim != behind {
		f.awaitWrites()
	}

	f.powerOn(victim)
}

// awaitCopy returns when a cell's blockd has written a random part of the ballast.
func (f *syncFixture) awaitCopy(cell *cluster.Cell) {
	var path string
	f.wait("blockd to start", func(context.Context) error {
		for pid := range cell.Running("blockd") {
			path = fmt.Sprintf("/proc/%d/io", pid)
			return nil
		}
		return os.ErrNotExist
	})

	goal := (2 + f.random.IntN(ballastMiB/2)) << 20
	for read, written := 0, 0; written < goal; time.Sleep(5 * time.Millisecond) {
		counters, err := os.ReadFile(path) // fails once the watchdog has killed the cell
		f.must(err)
		fmt.Sscanf(string(counters), "rchar: %d\nwchar: %d", &read, &written)
	}
}

// ballastMiB is more than the log holds.
const ballastMiB = 72

func (f *syncFixture) writeBallast() {
	f.must(shellIn(f.owner.Directory,
		fmt.Sprintf("dd if=/dev/urandom of=mountd/groups/db-0/live/ballast bs=1M count=%d conv=fsync", ballastMiB)))
}

// An isolation cuts a cell off without stopping it, and returns the repair.
type isolation func(*cluster.Cell) (mend func())

func (f *syncFixture) pause(cell *cluster.Cell) func() {
	cell.Pause()
	return cell.Resume
}

func (f *syncFixture) disconnect(cell *cluster.Cell) func() {
	f.must(cell.Cut())
	return func() { f.must(cell.Heal()) }
}

// deafen drops the packets either to or from a cell. Clients still reach it.
func (f *syncFixture) deafen(cell *cluster.Cell) func() {
	others := f.Except(cell)
	if f.random.IntN(2) == 0 {
		f.must(cell.Deafen(others...))
	} else {
		for _, other := range others {
			f.must(other.Deafen(cell))
		}
	}
	return func() { f.must(f.Heal()) }
}

// isolateOwner leaves the owner's mount in place while another cell takes over.
func (f *syncFixture) isolateOwner(isolate isolation) {
	victim := f.owner
	others := f.others()
	mend := isolate(victim)
	f.served(others, "degraded")
	mend()

	f.wait("the former owner to unmount", func(context.Context) error {
		if mounts := cluster.MountsBelow(filepath.Join(victim.Directory, "mountd")); len(mounts) > 0 {
			return fmt.Errorf("mounted: %v", mounts)
		}
		return nil
	})
}

// isolateBriefly ends a fault before, during or after the election that it may cause.
func (f *syncFixture) isolateBriefly(isolate isolation) {
	mend := isolate(f.pick(append(f.Running(), f.owner)))
	f.sleepUpTo(4 * time.Second)
	mend()
}

// instances returns the processes of the databases on the owner that outlast a connection.
func (f *syncFixture) instances() []int {
	return slices.Sorted(maps.Keys(f.owner.Running("runnerd-shim")))
}

// restartDaemon checks that the workloads do not notice how a daemon of the owner exits and starts again.
func (f *syncFixture) restartDaemon(name string, signal unix.Signal) {
	f.served(f.Running(), "ok")
	before := f.instances()
	f.wait(name+" to run", func(context.Context) error {
		if n, err := f.owner.SignalProgram(name, signal); n != 1 {
			return fmt.Errorf("signalled %d processes: %w", n, err)
		}
		return nil
	})

	f.awaitWrites()
	f.served(f.Running(), "ok")
	f.awaitWrites()
	if after := f.instances(); len(before) == 0 || !slices.Equal(before, after) {
		f.t.Fatalf("restarting %s changed the instances from %v to %v", name, before, after)
	}
}

// replaceDisk empties a follower's disk, and cuts the owner's power as soon as the volume reports that it is whole again.
func (f *syncFixture) replaceDisk() {
	f.served(f.Running(), "ok")
	victim := f.pick(f.others())
	f.powerOff(victim)
	f.served(f.Running(), "degraded")
	f.must(shellIn(victim.Directory, "mkfs.ext4 -q -F -m 0 -b 4096 disk"))
	f.powerOn(victim)
	f.served(f.Running(), "ok")
	f.cutOwner()
}

// revertDisk restores a follower from a snapshot of its disk after a power cut of all cells. The other follower was cut
// off for the last writes, so an election between the two would lose those. The volume must wait for its owner.
func (f *syncFixture) revertDisk() {
	f.served(f.Running(), "ok")
	owner := f.owner
	followers := f.others()
	reverted, lagging := followers[0], followers[1]
	f.powerOff(reverted)
	f.served(f.Running(), "degraded")
	f.must(shellIn(reverted.Directory, "cp --sparse=always disk disk.old"))
	f.powerOn(reverted)
	f.served(f.Running(), "ok")
	time.Sleep(3 * time.Second) // the replicas record each other's positions once a second
	f.awaitWrites()
	f.powerOff(lagging)
	f.awaitWrites()
	f.powerOff(owner, reverted)
	f.must(shellIn(reverted.Directory, "mv disk.old disk"))
	f.powerOn(followers...)

	// The alarm lasts only until the replica is set aside, which can happen before the owner is declared dead.
	f.wait("the reverted replica to stop", func(context.Context) error {
		return shellIn(reverted.Directory, "grep -q 'restored from a backup' blockd/groups/db-0*/damaged")
	})
	f.awaitOutput(lagging, "only 1 of 3 replicas are reachable and working", "volumes")
	f.powerOn(owner)
	f.served(f.Running(), "ok")
	f.must(shellIn(reverted.Directory, "rm -r blockd/groups/db-0.retired-*; sync -f blockd"))
}

// rotDisk destroys a part of the image or the checksums of a running replica.
func (f *syncFixture) rotDisk() {
	f.served(f.Running(), "ok")
	damages := []string{
		"dd if=/dev/urandom of=image bs=4K count=300 conv=notrunc",
		"dd if=/dev/urandom of=checksums bs=4K count=3 conv=notrunc",
		"size=$(stat -c %s image); truncate -s 140M image; truncate -s $size image",
	}

	victim := f.pick(f.Cells)
	f.must(shellIn(replicaPath(victim, "db-0"), damages[f.random.IntN(len(damages))]))
	f.volume(0, "scrub")
	f.served(f.Running(), "ok")
}

// flipBits damages different sectors with data on the two followers, and then makes one of them the owner.
func (f *syncFixture) flipBits() {
	f.served(f.Running(), "ok")
	for parity, cell := range f.others() {
		image, err := os.OpenFile(replicaPath(cell, "db-0/image"), os.O_RDWR, 0)
		f.must(err)
		size, err := image.Seek(0, io.SeekEnd)
		f.must(err)

		for flipped := 0; flipped < 200; {
			offset := f.random.Int64N(size)&^512 | int64(parity)*512
			var data [1]byte
			_, err := image.ReadAt(data[:], offset)
			if err == nil && data[0] != 0 {
				data[0] ^= 1 << f.random.IntN(8)
				_, err = image.WriteAt(data[:], offset)
				flipped++
			}
			f.must(err)
		}

		f.must(image.Sync(), image.Close())
	}

	f.cutOwner()
	f.repairAll()
}

// repairAll keeps the damage of several faults from adding up to a sector that no replica has.
func (f *syncFixture) repairAll() {
	f.served(f.Running(), "ok")
	f.volume(0, "scrub")
	f.served(f.Running(), "ok")
}

// truncateFile shortens any file of a replica while its host is off.
func (f *syncFixture) truncateFile() {
	f.served(f.Running(), "ok")
	names := []string{"image", "checksums", "extents", "checkpoint", "log"}
	name := names[f.random.IntN(len(names))]
	victim := f.pick(f.Cells)
	f.t.Logf("truncating the %s of %s", name, victim.Name)

	f.powerOff(victim)
	f.served(f.Running(), "degraded")
	f.must(shellIn(victim.Directory, "mount -o loop disk blockd"))
	path := replicaPath(victim, "db-0/"+name)
	info, err := os.Stat(path)
	f.must(err)
	f.must(os.Truncate(path, f.random.Int64N(info.Size())), victim.PowerOn(f.t.Context()))

	f.repairAll()
	f.must(shellIn(victim.Directory, "rm -rf blockd/groups/db-0.retired-*; sync -f blockd"))
}

// catchUpUnderWrites keeps changing random pages of what a follower has to copy, and then relies on that follower.
func (f *syncFixture) catchUpUnderWrites() {
	f.served(f.Running(), "ok")
	behind := f.pick(f.others())
	f.powerOff(behind)
	f.writeBallast()
	f.served(f.Running(), "degraded")

	ballast, err := os.OpenFile(filepath.Join(f.owner.Directory, "mountd/groups/db-0/live/ballast"), os.O_WRONLY|unix.O_DSYNC, 0)
	f.must(err)
	defer ballast.Close()

	const pageSize = 8 << 10
	pages := f.random.Perm(ballastMiB << 20 / pageSize)
	go func() {
		data := make([]byte, pageSize)
		for i, err := 0, error(nil); err == nil; i++ { // until the file is closed
			rand.Read(data)
			_, err = ballast.WriteAt(data, int64(pages[i%len(pages)]*pageSize))
		}
	}()

	f.powerOn(behind)
	f.served(f.Running(), "ok")
	f.must(ballast.Close())
	f.cutOwner()
}

// freezeDisk makes a disk hang, for less or more than the time after which its replica counts as failed.
func (f *syncFixture) freezeDisk() {
	script := fmt.Sprintf("fsfreeze -f blockd; sleep %d; fsfreeze -u blockd", f.random.IntN(20))
	f.must(shellIn(f.pick(f.Cells).Directory, script))
}

// fillDisks checks that the volume keeps working, through a checkpoint, while no host has any space left.
// fillDisks lets the databases find their volume full for a while.
func (f *syncFixture) fillDisks() { f.onFullDisks(func() { f.sleepUpTo(10 * time.Second) }) }

// cutOnFullDisks checks that a failover needs no free space.
func (f *syncFixture) cutOnFullDisks() {
	f.onFullDisks(func() {
		victim := f.owner
		f.powerOff(victim)
		f.served(f.Running(), "degraded")
		f.powerOn(victim)
	})
}

func (f *syncFixture) onFullDisks(work func()) {
	f.served(f.Running(), "ok")
	for _, cell := range f.Cells {
		f.must(shellIn(cell.Directory, "fallocate -l 3G blockd/filler || cat /dev/zero >>blockd/filler || sync -f blockd"))
	}

	work()
	for _, cell := range f.Cells {
		f.must(shellIn(cell.Directory, "rm blockd/filler; sync -f blockd"))
	}
}

// killHolder checks that the workloads start again on a new mount.
func (f *syncFixture) killHolder() {
	for pid := range f.owner.Running("mountd") {
		arguments, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
		if strings.Contains(string(arguments), "\x00hold\x00"+filepath.Join(f.owner.Directory, "mountd/groups/db-0")+"\x00") {
			f.must(unix.Kill(pid, unix.SIGKILL))
			return
		}
	}
	f.t.Fatal("the owner has no holder")
}

func (f *syncFixture) drainOwner() {
	f.served(f.Running(), "ok")
	status, err := f.owner.Status(f.t.Context())
	f.must(err)
	f.drain()
	f.served(f.others(), "ok", "degraded")
	f.run(f.owner, 0, "cells", "uncordon", status.Cell.ID)
}

// exportAndImport replaces the data with an export that was taken under load.
func (f *syncFixture) exportAndImport() {
	f.served(f.Running(), "ok")
	f.verify()
	before := f.written()
	archive := filepath.Join(f.t.TempDir(), "db.tar")
	f.must(shellIn(f.owner.Directory, "rm -f mountd/groups/db-0/live/ballast"))
	f.volume(0, "export", archive)
	f.stopClients()
	f.volume(0, "import", archive)
	f.must(os.Remove(archive))
	f.acknowledged = before
	f.startClients()
}
