package chaos

import (
	"io"
	"os"
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/test/chaos/judge"
	"colloid.net/test/cluster"
)

// faultyDisks returns the controls of the hosts' disks. A host needs a reboot to get one, which counts as an event of its own.
func (y *year) faultyDisks() map[*cluster.Host]*cluster.DiskFaults {
	disks := map[*cluster.Host]*cluster.DiskFaults{}
	for _, h := range y.hosts {
		needsReboot := !h.HasFaultyDisk()
		disk, err := h.DiskFaults()
		y.must(err)
		disks[h] = disk
		if !needsReboot {
			continue
		}

		y.must(y.reboot(h)())
		y.awaitRecovery()
		y.downtime["reboot"] = append(y.downtime["reboot"], y.judge.TakeOutages(time.Now()))
	}

	return disks
}

// slowDisk lets the flushes of one host take seconds, for long enough that an owner hands over.
func (y *year) slowDisk() {
	disks := y.faultyDisks()
	h, id := y.victim()
	delay := y.seconds(1, 3)
	y.note("the flushes of %s take %v", h.Name, delay)
	disks[h].DelayFlushes(delay)
	defer disks[h].DelayFlushes(0)

	y.judge.Check(judge.Effective, y.poll(func() error {
		status := y.currentStatus()
		isNamed := slices.ContainsFunc(status.Alarms, func(a api.Alarm) bool { return a.Code == api.AlarmVolumeSickDisk && a.Cell == id })
		return expect(isNamed, "the disk of %s is slow, but the alarms are %+v", h.Name, status.Alarms)
	}))

	y.sleep(y.seconds(60, 90))
	y.note("the disk of %s is fast again", h.Name)
}

// failedSync lets all writes and flushes of one host fail for a moment. Its file system then aborts its journal and stays
// read-only, so the operator resets the host.
func (y *year) failedSync() {
	disks := y.faultyDisks()
	h, _ := y.victim()
	y.note("the disk of %s fails all writes for a moment", h.Name)
	disks[h].FailWrites(true)
	defer disks[h].FailWrites(false)

	y.sleep(y.seconds(6, 10))
	disks[h].FailWrites(false)
	y.sleep(y.seconds(30, 45))

	y.must(y.powerOff(h))
	y.must(y.powerOn(h))
}

// badSectors makes a different sector of the database's volume unreadable on each host.
func (y *year) badSectors() {
	const volume = "shop-db-0"
	disks := y.faultyDisks()
	for i, h := range y.hosts {
		y.note("the disk of %s gets a bad sector", h.Name)
		image, err := h.Path("/var/lib/colloid/blockd/groups/" + volume + "/image")
		y.must(err)
		offset, err := usedPage(image, i)
		y.must(err)
		y.must(disks[h].Spoil(image, offset))
	}

	// The second scrub clears the alarms.
	for range 2 {
		y.await(func() error { return y.attempt("colloid volumes scrub " + volume) })
	}
}

// usedPage returns the offset of a file's nth page that has data, counted from 0.
func usedPage(path string, n int) (offset int64, err error) {
	file, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer file.Close()

	for page := make([]byte, 4096); ; offset += int64(len(page)) {
		if _, err := io.ReadFull(file, page); err != nil {
			return 0, err
		}
		if slices.Max(page) == 0 {
			continue
		}
		if n == 0 {
			return offset, nil
		}
		n--
	}
}
