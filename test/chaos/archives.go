package chaos

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"colloid.net/test/cluster"
)

// archiveLag is how much older than its own start an archive may be. A host that is cut off keeps its directory for a few seconds.
const archiveLag = 5 * time.Second

// jobScript has both jobs, after the definitions of write and archive. They run as a service, and so go on while their host is cut
// off. Each prints its successes. JOBS stands for the name of that service.
const jobScript = `exec 2>/dev/null
echo $EPOCHREALTIME >/run/JOBS.boot
while true; do (write); sleep 0.2; done >>/run/JOBS.written &

while sleep 0.5; do
	began=${EPOCHREALTIME/./}
	if archive >/run/JOBS.tar; then
		echo "archive $began $(tar -xOf /run/JOBS.tar --wildcards '*records' | tr -d '\n\0') end"
	fi
done >>/run/JOBS.archived
`

// directoryJobs use a live directory. The writer syncs each record through one open file. After a failure it stays in the directory,
// as a forgotten shell would.
const directoryJobs = `directory=%s
write() {
	exec 3>>"$directory/records" || return
	for attempt in $(seq 30); do
		number=${EPOCHREALTIME/./}
		if ! { echo " $number;" >&3 && sync /dev/fd/3; }; then sleep 4; return; fi
		echo "confirmed $number ${EPOCHREALTIME/./}"
		sleep 0.3
	done
}
archive() { tar -C "${directory%%/*}" -cf - "${directory##*/}"; }
`

// dockerJobs use a volume of Docker, which only the service can write to.
const dockerJobs = `export HOME=/root
write() {
	number=${EPOCHREALTIME/./}
	timeout 20 docker exec %s sh -c "echo ' $number;' >>records && sync records" && echo "confirmed $number ${EPOCHREALTIME/./}"
	sleep 0.5
}
archive() { docker run --rm --network none -v %s:/d %s tar -C /d -c records; }
`

const jobUnit = `[Service]
ExecStart=/bin/bash /root/JOBS
[Install]
WantedBy=multi-user.target
`

// collectScript prints the lines of the jobs from two line numbers on, and the boot to which those numbers belong.
const collectScript = `boot=$(cat /run/JOBS.boot); echo "boot $boot"
if [ "$boot" = %q ]; then set -- %d %d; else set -- 1 1; fi
tail -n +$1 /run/JOBS.written; tail -n +$2 /run/JOBS.archived | grep end$ || true`

// Archives runs two jobs of root on a live directory. One appends synced records, and the other archives the directory.
type Archives struct {
	host *cluster.Host
	name string // of their service
	stop func()

	// The place in the jobs' output up to which collect has read.
	boot                        string
	writtenLines, archivedLines int

	mutex     sync.Mutex
	confirmed map[int]time.Time
	archives  []archive // those that have succeeded
	restores  []undoneRecords
}

type archive struct {
	began, seen time.Time
	records     map[int]bool
}

// undoneRecords are the records that a restore may have taken out of the volume.
type undoneRecords struct {
	since, began time.Time    // the restored data is no older than since
	saved        map[int]bool // in the snapshot that the restore has named
}

// StartArchives starts the jobs on a host, where they outlast its reboots. The directory needs a file named records.
func StartArchives(ctx context.Context, h *cluster.Host, directory string) (*Archives, error) {
	return startArchives(ctx, h, "jobs", fmt.Sprintf(directoryJobs, directory))
}

// StartDockerArchives is like StartArchives for a volume of Docker whose project has moved. The volume is the working directory of a
// container, and the image has tar.
func StartDockerArchives(ctx context.Context, h *cluster.Host, container, volume, image string) (*Archives, error) {
	return startArchives(ctx, h, "volume-jobs", fmt.Sprintf(dockerJobs, container, volume, image))
}

// run runs a script in which JOBS stands for the name of the service.
func (a *Archives) run(ctx context.Context, script string) (string, error) {
	return a.host.Run(ctx, strings.ReplaceAll(script, "JOBS", a.name))
}

func startArchives(ctx context.Context, h *cluster.Host, name, definitions string) (*Archives, error) {
	a := &Archives{host: h, name: name, confirmed: map[int]time.Time{}}
	_, err := a.run(ctx, fmt.Sprintf("cat >/root/JOBS <<'END'\n%sEND\ncat >/etc/systemd/system/JOBS.service <<'END'\n%sEND\n"+
		"rm -f /run/JOBS.*; systemctl -q enable --now JOBS; sync -f /root", definitions+jobScript, jobUnit))
	if err != nil {
		return nil, err
	}

	collecting, cancel := context.WithCancel(ctx)
	var collector sync.WaitGroup
	collector.Go(func() {
		for ; collecting.Err() == nil; time.Sleep(time.Second) {
			a.collect(collecting)
		}
	})

	a.stop = sync.OnceFunc(func() {
		cancel()
		collector.Wait()
		_, _ = a.run(ctx, "systemctl -q disable --now JOBS") // after a failure, the host may be down
		a.collect(ctx)
	})
	return a, nil
}

// collect reads the new successes of the jobs. A power cut loses the last few, which are then not checked.
func (a *Archives) collect(ctx context.Context) {
	output, err := a.run(ctx, fmt.Sprintf(collectScript, a.boot, a.writtenLines+1, a.archivedLines+1))
	if err != nil {
		return // the host may be down
	}

	a.mutex.Lock()
	defer a.mutex.Unlock()

	for line := range strings.Lines(output) {
		var number int
		var microseconds int64
		switch word, rest, _ := strings.Cut(strings.TrimSpace(line), " "); {
		case word == "boot" && rest != a.boot:
			a.boot, a.writtenLines, a.archivedLines = rest, 0, 0
		case word == "confirmed":
			_, _ = fmt.Sscan(rest, &number, &microseconds) // the line is written in one call
			a.confirmed[number] = time.UnixMicro(microseconds)
			a.writtenLines++
		case word == "archive":
			_, _ = fmt.Sscan(rest, &microseconds) // the same
			a.archives = append(a.archives, archive{time.UnixMicro(microseconds), time.Now(), parseRecords(rest)})
			a.archivedLines++
		}
	}
}

// Confirmed notes a record that the caller has synced in another way.
func (a *Archives) Confirmed(number int) {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	a.confirmed[number] = time.Now()
}

func parseRecords(text string) map[int]bool {
	records := map[int]bool{}
	for word := range strings.FieldsSeq(text) {
		digits, isRecord := strings.CutSuffix(strings.Trim(word, "\x00"), ";")
		if number, err := strconv.Atoi(digits); err == nil && isRecord {
			records[number] = true
		}
	}
	return records
}

// WorkedSince returns an error unless both jobs have succeeded after a time.
func (a *Archives) WorkedSince(since time.Time) error {
	a.mutex.Lock()
	defer a.mutex.Unlock()

	if len(a.archives) == 0 || a.archives[len(a.archives)-1].began.Before(since) {
		return errors.New("no archive has succeeded")
	}
	for _, confirmed := range a.confirmed {
		if confirmed.After(since) {
			return nil
		}
	}
	return errors.New("no record has been confirmed")
}

// Restored notes a restore that began at one time, and returned to data no older than since. saved is the file of records in the
// snapshot that undoes it.
func (a *Archives) Restored(since, began time.Time, saved string) {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	a.restores = append(a.restores, undoneRecords{since, began, parseRecords(saved)})
}

// Stop ends the jobs.
func (a *Archives) Stop() { a.stop() }

// Check follows Stop. It returns an error if an archive was empty or outdated, or if a confirmed record is lost. final is the volume's
// file of records.
func (a *Archives) Check(final string) error {
	failures := []error{a.checkRecords("the volume", archive{time.Now().Add(archiveLag), time.Now(), parseRecords(final)})}
	for _, made := range a.archives {
		if err := a.checkRecords("the archive of "+made.began.Format("15:04:05.0"), made); err != nil {
			return errors.Join(append(failures, err)...)
		}
	}
	return errors.Join(failures...)
}

func (a *Archives) checkRecords(name string, made archive) error {
	if len(made.records) == 0 {
		return fmt.Errorf("%s is empty", name)
	}

	for number, confirmed := range a.confirmed {
		isDue := made.began.Sub(confirmed) > archiveLag
		if isDue && !made.records[number] && !a.wasUndone(number, made.seen) {
			return fmt.Errorf("%s lacks record %d, which was confirmed at %s", name, number, confirmed.Format("15:04:05.0"))
		}
	}
	return nil
}

func (a *Archives) wasUndone(number int, by time.Time) bool {
	for _, r := range a.restores {
		if r.saved[number] && a.confirmed[number].After(r.since) && r.began.Before(by) {
			return true
		}
	}
	return false
}

// String counts the successes of the jobs.
func (a *Archives) String() string {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	return fmt.Sprintf("%d records and %d archives", len(a.confirmed), len(a.archives))
}

// UndoRecordsScript returns a command that prints the records in the newest snapshot of a volume from before a restore.
func UndoRecordsScript(volume string) string {
	return fmt.Sprintf(`undo=$(colloid volumes history %[1]s-0 | awk '/before restore/ { print $1; exit }')
		colloid volumes export %[1]s-0 - --snapshot "$undo" | tar -xO %[1]s/records`, volume)
}
