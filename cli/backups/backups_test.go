package backups

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"colloid.net/cli/client"
	"colloid.net/ipc/api"
)

func TestBackupShowsItsProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reply, unit := io.Pipe()
		go func() {
			time.Sleep(time.Minute)
			fmt.Fprintln(unit, `1048576 {"id": "b1"}`)
		}()

		var log strings.Builder
		backup, err := followBackup(&client.App{Errors: &log}, reply, func() {})
		if err != nil || backup.ID != "b1" || !strings.Contains(log.String(), "MiB") {
			t.Errorf("got %+v, %v; printed %q", backup, err, log.String())
		}
	})
}

func TestARebuildDoesNotPassOverTheBackupsOfASuccessor(t *testing.T) {
	own := api.Backup{ID: "own", Cluster: "a", Projects: []string{"shop"}}
	same := api.Backup{ID: "same", Cluster: "b", Projects: []string{"blog", "shop"}}
	unrelated := api.Backup{ID: "unrelated", Cluster: "c", Projects: []string{"blog"}}

	if id, err := newestOf([]api.Backup{unrelated, own, same}, "a"); id != "own" {
		t.Errorf("without a successor, got %q, %v", id, err)
	}

	id, err := newestOf([]api.Backup{unrelated, same, own}, "a")
	if err == nil || !strings.Contains(err.Error(), "--from same") || !strings.Contains(err.Error(), "--from own") {
		t.Errorf("with a successor, got %q, %v", id, err)
	}
}

func FuzzFollowBackup(f *testing.F) {
	f.Add(`1 2 {"id": "b1"}`)
	f.Fuzz(func(t *testing.T, reply string) {
		a := &client.App{Errors: io.Discard}
		want, wantErr := followBackup(a, strings.NewReader(reply), func() {})
		got, err := followBackup(a, strings.NewReader("7\n"+reply), func() {})
		if got.ID != want.ID || (err == nil) != (wantErr == nil) {
			t.Errorf("after a line of progress, got %q, %v; want %q, %v", got.ID, err, want.ID, wantErr)
		}
	})
}

func TestAnEmptyListNamesAHostThatHasABackup(t *testing.T) {
	empty := api.BackupHost{Cell: "new"}
	for last, want := range map[time.Time]bool{time.Now(): true, {}: false} {
		u := &Unit{BackupHost: empty, Status: &api.Status{Backups: []api.BackupHost{empty, {Cell: "old", Last: last}}}}

		var log strings.Builder
		u.suggestOtherHost(&client.App{Errors: &log})
		if strings.Contains(log.String(), "--cell old") != want {
			t.Errorf("with a backup at %v, printed %q", last, log.String())
		}
	}
}

func TestBackupThatStandsStillSaysWhatItWaitsFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reply, unit := io.Pipe()
		go func() {
			for range 10 {
				fmt.Fprintln(unit, 0)
				time.Sleep(time.Second)
			}
			unit.Close()
		}()

		var log strings.Builder
		a := &client.App{Errors: &log}
		if _, err := followBackup(a, reply, a.NoteIfSlow("the bucket")); err == nil || log.String() != "waiting for the bucket\n" {
			t.Errorf("got %v; printed %q", err, log.String())
		}
	})
}
