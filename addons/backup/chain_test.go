package backup

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// chainOf returns the snapshots of a full backup at a time, and of differences of added bytes that follow it every hour.
func chainOf(start time.Time, added ...uint64) (backups [][]snapshot) {
	previous := backupAt(start)
	backups = append(backups, snapshotsOf(previous))
	for i, bytes := range added {
		b := backupAt(start.Add(time.Duration(i+1) * time.Hour))
		b.Full = false
		b.Volumes[0].Added = bytes
		backups = append(backups, snapshotsOf(b, link{piece: pieceDifference, from: previous.ID}))
		previous = b
	}
	return backups
}

func TestAMissingPieceLosesTheStatesThatBuildOnIt(t *testing.T) {
	for _, lost := range []int{1, 2} { // the differences alone, or the whole backup
		backups := chainOf(epoch, 1, 1, 1)
		backups[2] = backups[2][lost:]

		c := catalogOf(backups...)
		if last := c.newest((*entry).isComplete); !last.Time.Equal(epoch.Add(time.Hour)) || !slices.Equal(c[0].Missing, []string{"db-0"}) {
			t.Errorf("the last complete backup is from %v, and the newest lacks %v", last.Time, c[0].Missing)
		}
		if base := c.states()["db-0"]; base.in.ID != c.newest((*entry).isComplete).ID {
			t.Errorf("the next difference would build on %s", base.in.ID)
		}
	}
}

func TestABrokenVolumeSpoilsOnlyItsOwnProject(t *testing.T) {
	j := newJob(source{}, nil, false)
	j.Backup = backupAt(epoch)
	j.links["db-0"] = link{piece: pieceArchive}
	j.Missing = []string{"wiki-0"}

	blocks, err := workload.Parse("test", []byte(`stateful db { process /a; project shop; volume a /a }
		stateful wiki { process /a; project notes; volume a /a }; spread web { process /a; project notes }; spread lone { process /a }`))
	if err != nil {
		t.Fatal(err)
	}
	for _, b := range blocks {
		j.noteNeeds(definition{Key: b.Key(), spec: b.Spec})
	}

	snapshots := snapshotsOf(j.Backup)
	snapshots[len(snapshots)-1].Tags = j.tags()
	if got := catalogOf(snapshots)[0].Incomplete; !slices.Equal(got, []string{"notes"}) {
		t.Errorf("the incomplete projects are %v", got)
	}
	if got := catalogOf(snapshots[1:])[0].Incomplete; !slices.Equal(got, []string{"notes", "shop"}) {
		t.Errorf("without the archive of db-0, the incomplete projects are %v", got)
	}
}

func TestNoBackupExpiresBeforeThoseThatBuildOnIt(t *testing.T) {
	var backups [][]snapshot
	for day := range 4 {
		backups = append(backups, chainOf(epoch.AddDate(0, 0, day), slices.Repeat([]uint64{1}, 23)...)...)
	}

	all := slices.Concat(backups...)
	now := epoch.Add(3*archiveInterval + 12*time.Hour)
	expired := Retention{All: 48 * time.Hour, Daily: 7}.expired(catalogOf(all), now)
	c := catalogOf(slices.DeleteFunc(all, func(s snapshot) bool { return slices.Contains(expired, s.ID) }))

	// Of the first day only the archive remains. The second day's last differences are young, and need its first ones.
	if want := 1 + 3*24; len(c) != want || slices.ContainsFunc(c, func(e *entry) bool { return !e.isComplete() }) {
		t.Errorf("%d backups remain, want %d complete ones", len(c), want)
	}
}

func TestABusyVolumeIsReadForEveryBackup(t *testing.T) {
	// No meshd listens there, so an attempt to read the volume fails.
	j := newJob(source{api.SocketDialer(t.TempDir() + "/absent")}, nil, false)
	base := state{Bytes: 160 << 20, spent: 640 << 20, in: new(entry)}
	if err := j.capture(t.Context(), new(capture), base, 1, nil); err == nil {
		t.Error("the backup has reused the volume's old state without asking for the present one")
	}
}

func TestAnUnchangedClusterCountsAsBackedUp(t *testing.T) {
	s := &schedule{policy: defaultPolicy}
	s.observe(api.BackupTurn{Cluster: "c", HasWorkloads: true}, epoch)
	_ = s.listed(catalogOf(chainOf(epoch)...), nil, epoch)

	now := epoch.Add(time.Hour)
	if report := s.report(api.BackupIdle, now); report.Overdue.After(now) {
		t.Errorf("without a look at the volumes, the backup is overdue only at %v", report.Overdue)
	}

	current := backupAt(now)
	current.ID = s.catalog[0].ID
	s.unchanged(current)
	if report := s.report(api.BackupIdle, now); !report.Overdue.After(now) || !report.Volumes["db-0"].Last.Equal(now) || s.isBackupDue(now) {
		t.Errorf("got %+v", report)
	}
}

func TestOnlyAFullBackupLeadsToPruning(t *testing.T) {
	s := &schedule{policy: defaultPolicy, cluster: "c", memory: memory{Checked: epoch, ChainChecked: epoch}}
	b := backupAt(epoch)
	for _, b.Full = range []bool{false, true} {
		if s.saved(b, nil, epoch); s.isMaintenanceDue(epoch) != b.Full {
			t.Errorf("after a backup with Full = %v, maintenance is due: %v", b.Full, !b.Full)
		}
	}
}

func TestExitStatusesNeedNoMessage(t *testing.T) {
	for status, want := range map[int]error{exitNoRepository: errNoRepository, exitLocked: errLocked, exitWrongPassword: errWrongPassword} {
		if got := explain(exec.Command("sh", "-c", fmt.Sprint("exit ", status)).Run(), "Fatal: reworded"); !errors.Is(got, want) {
			t.Errorf("status %d: got %v, want %v", status, got, want)
		}
	}
}

func FuzzMembers(f *testing.F) {
	f.Add([]byte("one"), []byte("two"))
	f.Fuzz(func(t *testing.T, first, second []byte) {
		var file, got bytes.Buffer
		archive := tar.NewWriter(&file)
		for _, volume := range []string{"db-0", "db-1", "db-10"} {
			w := &memberWriter{archive: archive, volume: volume}
			w.Write(first)
			w.Write(append([]byte(volume), second...))
		}
		archive.Close()

		want := slices.Concat(first, []byte("db-1"), second)
		if err := copyMembers(&got, &file, "db-1"); err != nil || !bytes.Equal(got.Bytes(), want) {
			t.Fatalf("got %q, %v; want %q", got.Bytes(), err, want)
		}
	})
}
