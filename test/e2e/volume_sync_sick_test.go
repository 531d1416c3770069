package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/diskbudget"
	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// sickCounter is a syncCounter whose replicas are on disks that can be given faults.
type sickCounter struct {
	*syncCounter
	disks map[*cluster.Cell]*cluster.DiskFaults
}

func deployOnFaultyDisks(t *testing.T, cells int, settings string) *sickCounter {
	f := &sickCounter{startSyncCounter(t, cells), map[*cluster.Cell]*cluster.DiskFaults{}}
	for _, cell := range f.Cells {
		disk, err := cell.MountFaultyDisk("blockd/groups")
		f.must(err)
		f.disks[cell] = disk
	}

	f.allow()
	f.run(f.Cells[0], 0, "apply", "-f", f.file("replication sync; volume data /data size=64mb; "+settings))
	f.served(f.Running(), "ok")
	f.countTo(1)
	return f
}

// offsetOf returns where a text is in the image of a cell.
func (f *syncCounter) offsetOf(cell *cluster.Cell, text string) (offset int64) {
	f.wait("the text in the image of "+cell.Name, func(context.Context) error {
		image, err := os.ReadFile(replicaPath(cell, "db-0/image"))
		offset = int64(bytes.Index(image, []byte(text)))
		if offset < 0 {
			return errors.Join(err, errors.New("it is missing"))
		}
		return nil
	})
	return offset
}

func TestSyncVolumeSurvivesDiskErrorsOnAllHosts(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := deployOnFaultyDisks(t, 3, "failover_after 1m")
	const start, page = "the start of a cold file", 4096
	cold := start + strings.Repeat("cold", page)
	f.writeMarker(cold)
	f.inVolume("sync marker")

	// The bad sectors are neighbors, so each host can cache the others' only as single pages.
	f.withoutRestart(func() {
		offset := f.offsetOf(f.owner, start)
		for i, cell := range f.Cells {
			f.offsetOf(cell, start)
			f.must(f.disks[cell].Spoil(replicaPath(cell, "db-0/image"), offset+int64(i)*page))
		}

		if output := f.volume(0, "scrub"); strings.Count(output, "have been repaired") != len(f.Cells) {
			t.Fatalf("the scrub reports:\n%s", output)
		}
		f.inVolume("dd if=marker iflag=nocache count=0")
		f.expectMarker(cold)
		f.awaitRepairedSectors()

		// A page of checksums is only ever written in part.
		f.must(f.disks[f.owner].Spoil(replicaPath(f.owner, "db-0/checksums"), offset/128))
		f.inVolume("printf t | dd of=marker conv=notrunc,fsync")
		f.awaitRepairedSectors()
		f.inVolume("dd if=marker iflag=nocache count=0")
		f.expectMarker(cold)
	})

	for _, disk := range f.disks {
		disk.FailWrites(true)
	}

	written := make(chan error, 1)
	directory := filepath.Dir(f.markerPath())
	go func() { written <- shellIn(directory, "echo late | dd of=late conv=fsync") }()
	f.awaitOutput(f.owner, "the volume returns by itself", "volumes")
	for _, disk := range f.disks {
		disk.FailWrites(false)
	}

	// If Linux has dropped the pages with that write, it fails and the workload restarts.
	isAcknowledged := <-written == nil
	f.served(f.Running(), "ok")
	f.expectCount(1)
	f.countTo(2)
	f.expectMarker(cold)
	if isAcknowledged {
		f.inVolume("grep late late")
	}

	f.awaitOutput(f.owner, "the owner's disk hung or failed", "events")
	f.awaitVolumeAlarm(api.AlarmVolumeSickDisk, true)
	if output := f.volume(0, "scrub"); strings.Count(output, "matches the others") != len(f.Cells) {
		t.Fatalf("the scrub reports:\n%s", output)
	}
}

func (f *sickCounter) awaitRepairedSectors() {
	f.t.Helper()
	for cell, disk := range f.disks {
		f.wait("the bad sector of "+cell.Name+" to be written", func(context.Context) error {
			if err := shellIn(replicaPath(cell, "db-0"), "sync image checksums"); err != nil || disk.BadSectors() == 0 {
				return err
			}
			return errors.New("it is still bad")
		})
	}
}

func TestSyncVolumeIsRescuedFromDamagedReplicas(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := deploySyncCounter(t, syncSettings)
	const content = "the last write"
	f.writeMarker(content)
	f.inVolume("sync -f .")
	for _, cell := range f.Cells {
		f.offsetOf(cell, content)
	}

	for _, cell := range f.Cells {
		f.must(shellIn(replicaPath(cell, "db-0"), "rm checkpoint checkpoint-copy"))
	}
	for _, cell := range f.Cells {
		_, err := cell.KillProgram("blockd")
		f.must(err)
	}

	f.awaitOutput(f.Cells[0], "accept a possible loss with `colloid volumes promote db-0`", "volumes")
	export := f.Program("blockd") + " export blockd/groups/db-0 db.img"
	if err := shellIn(f.Cells[0].Directory, export); err == nil || !strings.Contains(err.Error(), "the writes that only its log had") {
		t.Fatalf("the export does not say what is missing: %v", err)
	}
	f.must(shellIn(f.Cells[0].Directory, `mkdir rescued; mount -o loop db.img rescued
		trap 'umount rescued' EXIT; grep -q 'the last write' rescued/data/marker`))

	result, err := f.Cells[1].Run(t.Context(), "volume", "promote", "db", "--yes")
	if err != nil || result.Exit != 0 || !strings.Contains(result.Errors, "it lacks the writes that only its log had") {
		t.Fatalf("got %+v, %v", result, err)
	}

	f.served(f.Running(), "ok")
	f.expectMarker(content)
	f.expectCount(1)
	f.expectRetired(f.others()[0])
}

func TestSyncVolumeContinuesFromAReplicaThatWasCatchingUp(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := deploySyncCounter(t, "replication sync; volume data /data size=256mb")
	f.writeMarker("from before")
	f.inVolume("sync -f .")
	last, other := f.others()[0], f.others()[1]
	f.offsetOf(last, "from before")

	f.must(last.PowerOff())
	f.inVolume(fmt.Sprintf("dd if=/dev/urandom of=ballast bs=1M count=%d conv=fsync", ballastMiB))
	f.limitUplink(f.owner, "16mbit")
	before := diskbudget.Allocated(replicaPath(last, "db-0/image"))
	f.must(last.PowerOn(t.Context()))
	f.wait("a part of the copy", func(context.Context) error {
		if diskbudget.Allocated(replicaPath(last, "db-0/image")) < before+4<<20 {
			return errors.New("it has not begun")
		}
		return nil
	})

	f.must(other.PowerOff(), f.owner.PowerOff())
	f.awaitOutput(last, "would continue from a mixture of old and new data", "volumes")
	result, err := last.Run(t.Context(), "volume", "promote", "db", "--yes")
	if err != nil || result.Exit != 0 || !strings.Contains(result.Errors, "it mixes old and new data") {
		t.Fatalf("got %+v, %v", result, err)
	}

	f.served(f.Running(), "ok", "degraded", "damaged")
	f.volume(0, "fsck", "--repair")
	f.served(f.Running(), "ok", "degraded")
	f.expectMarker("from before")
}

func TestTheLastOfThreeHostsGivesUpTheOthers(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startSyncCounter(t, 3)
	f.allow()
	f.run(f.Cells[0], 0, "apply", "-f", f.file(syncSettings))
	f.served(f.Cells, "ok")
	f.countTo(3)

	last := f.others()[0]
	var lost []string
	for _, cell := range f.Except(last) {
		status, err := cell.Status(t.Context())
		f.must(err)
		lost = append(lost, status.Cell.ID)
	}
	f.must(f.others()[1].PowerOff(), f.owner.PowerOff())

	f.awaitOutput(last, "colloid volumes promote", "volumes")
	result, err := last.Run(t.Context(), "cells", "forget", lost[0])
	if err != nil || result.Exit == 0 || !strings.Contains(result.Errors, "only current data of these volumes: db-0") {
		t.Fatalf("got %+v, %v", result, err)
	}

	f.run(last, 0, "volume", "promote", "db", "--yes")
	for _, id := range lost {
		f.awaitOutput(last, id+" forgotten", "cells", "forget", id, "--yes", "--accept", "lose-data="+id)
	}
	f.served(f.Running(), "ok")
	f.expectCount(3)
}

func TestSyncVolumeReturnsFromABackupIfOnlyAFirstCopyIsLeft(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startBackups(t, 5, syncHelpers...) // two take the place of the lost ones
	f.deploy("replication sync; volume data /data size=256mb")
	f.configure(f.destination, "secret")
	f.countTo(2)
	f.now()

	followers := slices.DeleteFunc(f.others(), func(cell *cluster.Cell) bool {
		return diskbudget.Allocated(replicaPath(cell, "db-0/log")) == 0
	})
	last, other := followers[0], followers[1]
	f.must(last.PowerOff(), os.RemoveAll(replicaPath(last, "db-0")))
	f.inVolume(fmt.Sprintf("dd if=/dev/urandom of=ballast bs=1M count=%d conv=fsync", ballastMiB))
	f.limitUplink(f.owner, "16mbit")
	f.must(last.PowerOn(t.Context()))
	f.wait("a part of the copy", func(context.Context) error {
		if diskbudget.Allocated(replicaPath(last, "db-0/image")) < 4<<20 {
			return errors.New("it has not begun")
		}
		return nil
	})

	f.must(other.PowerOff(), f.owner.PowerOff())
	const advice = "run `colloid restore PROJECT`"
	f.awaitOutput(last, advice, "volumes")
	result, err := last.Run(t.Context(), "volume", "promote", "db", "--yes")
	if err != nil || result.Exit == 0 || !strings.Contains(result.Errors, advice) {
		t.Fatalf("got %+v, %v", result, err)
	}

	f.backup(0, "ls", "db-0")
	f.deleteAll()
	f.backup(0, "restore", "shop", "--yes")
	f.expectServed(2)
}

// keepCommitting syncs a file on the owner until the test ends or the result is called. The file is closed in between, so
// that the volume can be unmounted.
func (f *syncCounter) keepCommitting() (stop func()) {
	ctx, stop := context.WithCancel(f.t.Context())
	directory := filepath.Dir(f.markerPath())
	go func() {
		for ; ctx.Err() == nil; time.Sleep(500 * time.Millisecond) {
			_ = shellIn(directory, "echo x | dd of=busy conv=fsync") // fails once the volume has moved
		}
	}()
	return stop
}

func TestSyncVolumeLeavesASlowOwner(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := deployOnFaultyDisks(t, 3, "failover_after 1m")
	slow, others := f.owner, f.others()
	f.disks[slow].DelayFlushes(3 * time.Second)
	defer f.disks[slow].DelayFlushes(0)

	began := time.Now()
	stop := f.keepCommitting()
	f.awaitOutput(others[0], "the disk of "+slow.Name+" takes", "volumes")
	stop()
	if result, _ := others[0].Run(t.Context(), "volumes"); strings.Contains(result.Errors, "missing host") {
		t.Errorf("status blames a missing cell:\n%s", result.Errors)
	}

	f.served(others, "ok", "degraded")
	t.Logf("the volume has moved after %v", time.Since(began).Round(time.Second))
	f.expectCount(1)
	f.countTo(2)

	f.disks[slow].DelayFlushes(0)
	f.awaitVolumeAlarm(api.AlarmVolumeSickDisk, false)
}

// limitUplink lets a cell send at the given rate, or without a limit if that is "".
func (f *volumeFixture) limitUplink(cell *cluster.Cell, rate string) {
	f.t.Helper()
	arguments := "qdisc replace dev mesh0 root tbf burst 64kb latency 100ms rate " + rate
	if rate == "" {
		arguments = "qdisc del dev mesh0 root"
	}
	f.must(cell.Do(exec.Command("tc", strings.Fields(arguments)...).Run))
}

func TestSyncVolumeKeepsItsLeaseOnASlowLink(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := deploySyncCounter(t, "replication sync; failover_after 1m; volume data /data size=64mb")
	for _, cell := range f.Cells {
		f.limitUplink(cell, "24mbit")
	}

	f.inVolume("dd if=/dev/urandom of=large bs=1M count=16 conv=fsync")
	for _, cell := range f.Cells {
		f.limitUplink(cell, "")
	}

	// The write takes over ten seconds. An overloaded machine may cause a short pause meanwhile.
	const noMajority = "a majority of its replicas did not answer in time"
	f.served(f.Running(), "ok")
	events, err := f.owner.Command(t.Context(), "events")
	f.must(err)
	for _, match := range regexp.MustCompile(`pause of (\S+): `+noMajority).FindAllStringSubmatch(events, -1) {
		if pause, _ := time.ParseDuration(match[1]); pause > 3*time.Second {
			t.Fatalf("the workload was paused:\n%s", events)
		}
	}

	f.must(f.owner.Cut())
	f.awaitOutput(f.owner, "paused its workloads: "+noMajority, "events")
	f.must(f.owner.Heal())
	f.awaitOutput(f.owner, "resumed after a pause of", "events")
}

func TestSyncVolumeLeavesASlowFollowerBehind(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := deploySyncCounter(t, "replication sync; failover_after 1m; volume data /data size=256mb")
	slow := f.others()[0]
	shape := `tc qdisc replace dev mesh0 root handle 1: htb
		tc class add dev mesh0 parent 1: classid 1:2 htb rate 8mbit
		tc qdisc add dev mesh0 parent 1:2 tbf rate 8mbit burst 64kb latency 100ms
		tc filter add dev mesh0 parent 1: protocol ip u32 match ip dst ` + slow.Address.String() + ` flowid 1:2`
	if err := f.owner.Do(exec.Command("sh", "-ec", shape).Run); err != nil {
		t.Skipf("the kernel cannot shape the traffic to one host: %v", err)
	}

	// The link would need minutes for these writes.
	for range 2 {
		began := time.Now()
		f.inVolume("dd if=/dev/urandom of=large bs=1M count=80 conv=notrunc,fsync")
		t.Logf("writing 80 MiB took %v", time.Since(began).Round(time.Second/10))
		f.awaitOutput(f.owner, "so a failover would take about", "volumes")
	}

	f.awaitOutput(f.owner, "; "+slow.Name+" is ", "volumes")
	f.limitUplink(f.owner, "")
	f.served(f.Running(), "ok")
}

func TestSyncVolumeIsRecoveredOnRestoredHosts(t *testing.T)         { recoverOnRestoredHosts(t, false) }
func TestSyncVolumeIsRecoveredOnHostsWithNewAddresses(t *testing.T) { recoverOnRestoredHosts(t, true) }

// recoverOnRestoredHosts brings all hosts back from images, and so with new machine IDs. The commands are those of the guide.
func recoverOnRestoredHosts(t *testing.T, haveMoved bool) {
	testenv.Full(t)
	t.Parallel()
	if _, err := os.Stat("/etc/machine-id"); err != nil {
		t.Skip(err)
	}
	if !inPrivateMounts(t) {
		return
	}

	if !haveMoved {
		withoutSignatures(t, "this case shows that a cluster without them needs no operator")
	}

	f := deploySyncCounter(t, syncSettings)
	f.writeMarker("from before")
	f.inVolume("sync -f .")
	var former []string
	for _, cell := range f.Cells {
		status, err := cell.Status(t.Context())
		f.must(err)
		former = append(former, status.Cell.ID)
	}

	for _, cell := range f.Cells {
		f.must(cell.PowerOff())
	}
	f.must(shellIn(f.Directory, "echo 0123456789abcdef0123456789abcdef >machine-id; mount --bind machine-id /etc/machine-id"))
	for _, cell := range f.Cells {
		if haveMoved {
			cell.Join = []string{}
			f.must(cell.SetAddress(beside(cell.Address)))
		}
		f.must(cell.PowerOn(t.Context()))
	}

	if haveMoved {
		for _, cell := range f.Cells {
			f.present(cell, cell.Name+" to answer", time.Minute, func(*api.Status) error { return nil })
		}
		for _, cell := range f.Cells[1:] {
			f.run(cell, 0, "connect", f.Cells[0].Endpoint())
		}
		for _, cell := range f.Cells {
			f.awaitOutput(f.Cells[0], f.id(cell)+" has joined but is not admitted", "status")
			key := regexp.MustCompile(f.id(cell) + "[0-9a-f]{48}").FindString(f.awaitOutput(cell, f.id(cell), "trust", "show"))
			f.run(f.Cells[0], 0, "trust", "admit", key)
		}
	}

	for _, cell := range f.Cells {
		f.awaitOutput(cell, "only 0 of 3 replicas are reachable and working", "volumes")
		f.awaitOutput(cell, "accept a possible loss with `colloid volumes promote db-0`", "volumes")
	}

	f.run(f.Cells[0], 0, "volume", "promote", "db", "--yes")
	f.served(f.Running(), "ok", "degraded")
	for _, id := range former {
		f.run(f.Cells[0], 0, "cells", "forget", "--yes", "--accept", "lose-data="+id, id)
	}

	f.served(f.Running(), "ok")
	f.expectMarker("from before")
	f.expectCount(1)
}
