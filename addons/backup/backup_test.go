package backup

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"colloid.net/ipc/api"
)

const testPassword = "hunter2"

func TestPolicyErrorsRevealNoSecret(t *testing.T) {
	for text, want := range map[string]string{
		"destination /b":                                            "needs a password",
		"destination b; password hunter2":                           "must begin with",
		"destination rclone:x; password hunter2":                    "must begin with",
		"destination s3:https://id:hunter2@h/b; password x":         "credentials in s3_key",
		"destination /b; password hunter2; s3_key a hunter2":        "need an S3",
		"destination sftp:u@h:/p; password hunter2":                 "needs ssh_key",
		"destination sftp:-oProxyCommand=x@h:/p; password hunter2":  "such as sftp:",
		"password hunter2 hunter2":                                  "password: expected one value",
		"password x; password hunter2":                              "given twice",
		"hunter2":                                                   "unknown statement",
		"password \"${hunter2}\"":                                   "",
		"every 1w":                                                  "in ms, s, m, h or d",
		"keep_daily -1":                                             "keep_daily: expected a number",
		"destination sftp:u@h:/p; password x; ssh_key \"/k -oX=y\"": "ssh_key: expected an absolute path",
	} {
		_, err := ParsePolicy("backup.policy", []byte(text))
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), testPassword) {
			t.Errorf("%s: got %v, want %q", text, err, want)
		}
	}
}

func TestSSHTarget(t *testing.T) {
	for destination, want := range map[string]string{
		"sftp:u@h.example:/p": "u h.example 22", "sftp://u@h:2222//p": "u h 2222", "sftp://u@[2001:db8::1]/p": "u 2001:db8::1 22",
	} {
		user, host, port := Policy{Destination: destination}.sshTarget()
		if got := user + " " + host + " " + port; got != want {
			t.Errorf("%s: got %s, want %s", destination, got, want)
		}
	}
}

func FuzzParsePolicy(f *testing.F) {
	f.Add([]byte("destination sftp://u@h:22//p; password x; ssh_key /k; ssh_host_key ssh-ed25519 AAAA; every 1h; keep_daily 3"))
	f.Fuzz(func(t *testing.T, text []byte) {
		if p, err := ParsePolicy("backup.policy", text); err == nil && p.isSFTP() {
			if user, host, _ := p.sshTarget(); strings.ContainsAny(user+host, " \"'") || user[0] == '-' || host[0] == '-' {
				t.Errorf("%q and %q would be more than one argument of ssh", user, host)
			}
		}
	})
}

// snapshotsOf returns what restic lists for a backup. links are those of its volumes, which are archives by default.
func snapshotsOf(b api.Backup, links ...link) (list []snapshot) {
	add := func(file string, tags ...string) {
		list = append(list, snapshot{ID: b.ID + "/" + file, Time: b.Finished, Paths: []string{"/" + file},
			Hostname: hostPrefix + b.Cluster, Tags: tags})
	}

	e := &entry{Backup: b, links: map[string]link{}}
	for i, v := range b.Volumes {
		e.links[v.Name] = link{piece: pieceArchive}
		if i < len(links) {
			e.links[v.Name] = links[i]
		} else {
			add(volumeFile(v.Name), tagBackup+b.ID)
		}
	}

	for i, project := range b.Incomplete {
		e.needs = append(e.needs, project+":"+b.Missing[i])
	}

	add(differencesFile, tagBackup+b.ID)
	add(e.definitionsFile(), e.tags()...)
	return list
}

func catalogOf(snapshots ...[]snapshot) catalog {
	listing, _ := json.Marshal(slices.Concat(snapshots...))
	c, _ := parseCatalog(listing)
	return c
}

var epoch = time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)

func backupAt(at time.Time) api.Backup {
	return api.Backup{ID: at.Format("2006-01-02T150405.999999999"), Cluster: "c", Time: at, Finished: at, Full: true,
		Volumes: []api.BackupVolume{{Name: "db-0", Bytes: 7, Time: at, Content: "c0"}}}
}

func TestOnlyFinishedBackupsAreListed(t *testing.T) {
	whole, pruned, killed := backupAt(epoch), backupAt(epoch.Add(time.Hour)), backupAt(epoch.Add(2*time.Hour))
	whole.Projects = []string{"shop"}
	foreign := []snapshot{{ID: "x", Hostname: "laptop", Paths: []string{"/home"}}}
	c := catalogOf(snapshotsOf(whole), snapshotsOf(pruned)[1:], snapshotsOf(killed)[:1], foreign)
	pruned.Volumes = nil

	pruned.Missing = []string{"db-0"}
	if got, want := fmt.Sprint(c.backups()), fmt.Sprint([]api.Backup{pruned, whole}); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if c.newest((*entry).isComplete).ID != whole.ID || !c.states()["db-0"].Time.Equal(epoch) {
		t.Errorf("the last backup is %v, and that of the volume %v", c.last(), c.states())
	}

	for _, request := range [][2]string{{killed.ID, api.BackupDefinitions}, {whole.ID, "--repo=/x"}, {"x", api.BackupDefinitions}} {
		if _, _, err := c.find(request[0], request[1]); err == nil {
			t.Errorf("found %q", request)
		}
	}
}

func FuzzParseCatalog(f *testing.F) {
	listing, _ := json.Marshal(snapshotsOf(backupAt(epoch)))
	f.Add(listing)
	f.Fuzz(func(t *testing.T, listing []byte) {
		c, _ := parseCatalog(listing)
		if len(c.backups()) == 0 && len(defaultPolicy.Keep.expired(c, epoch.AddDate(9, 0, 0))) > 0 {
			t.Error("snapshots expire although there is no complete backup")
		}
	})
}

func TestRetentionKeepsTheFirstOfEachPeriod(t *testing.T) {
	var all [][]snapshot
	for halfDay := range 2 * 70 {
		all = append(all, snapshotsOf(backupAt(epoch.Add(time.Duration(halfDay)*12*time.Hour))))
	}

	c := catalogOf(all...)

	// The clock has jumped, which must not expire the periods.
	expired := Retention{All: time.Hour, Daily: 2, Weekly: 2, Monthly: 3}.expired(c, epoch.AddDate(5, 0, 0))
	var kept []string
	for _, e := range c {
		if !slices.Contains(expired, e.snapshots[api.BackupDefinitions]) {
			kept = append(kept, e.Time.Format("01-02T15"))
		}
	}

	want := []string{"03-12T00", "03-11T00", "03-09T00", "03-02T00", "03-01T00", "02-01T00", "01-01T12"}
	if !slices.Equal(kept, want) {
		t.Errorf("kept %v, want %v", kept, want)
	}
}

// However many backups a member requests, they expire no more than the one that the schedule makes.
func TestRequestedBackupsDisplaceNone(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		keep := Retention{All: 48 * time.Hour, Daily: rapid.IntRange(0, 3).Draw(t, "daily"), Weekly: rapid.IntRange(0, 3).Draw(t, "weekly")}
		var good []snapshot
		for _, hours := range rapid.SliceOfN(rapid.IntRange(1, 600), 1, 20).Draw(t, "ages") {
			good = append(good, snapshotsOf(backupAt(epoch.Add(-time.Duration(hours)*time.Hour)))...)
		}

		scheduled := snapshotsOf(backupAt(epoch))
		var flood []snapshot
		for i := range rapid.IntRange(1, 20).Draw(t, "requests") {
			empty := backupAt(epoch.Add(time.Duration(i+1) * time.Second))
			empty.Volumes = nil
			flood = append(flood, snapshotsOf(empty)...)
		}

		now := epoch.Add(time.Minute)
		if got, want := keep.expired(catalogOf(good, flood), now), keep.expired(catalogOf(good, scheduled), now); !slices.Equal(got, want) {
			t.Fatalf("expired %v, want %v", got, want)
		}
	})
}

func TestSchedule(t *testing.T) {
	s := &schedule{policy: defaultPolicy}
	expectDue := func(after time.Duration, want bool, why string) {
		t.Helper()
		if s.isBackupDue(epoch.Add(after)) != want {
			t.Errorf("%s: a backup is due: %v", why, !want)
		}
	}

	s.observe(api.BackupTurn{Cluster: "c"}, epoch)
	expectDue(time.Hour, false, "no workloads")
	s.observe(api.BackupTurn{Cluster: "c", HasWorkloads: true}, epoch)
	expectDue(time.Minute, false, "a new cluster")
	_ = s.listed(catalogOf(snapshotsOf(backupAt(epoch.AddDate(1, 0, 0)))), nil, epoch)
	expectDue(time.Hour, true, "only a backup from the future")

	s.saved(api.Backup{}, errors.New("full"), epoch.Add(time.Hour))
	expectDue(time.Hour, false, "just after a failure")
	expectDue(time.Hour+retryDelay, true, "after a failure")
	_ = s.listed(catalogOf(snapshotsOf(backupAt(epoch.Add(121*time.Minute)))), nil, epoch.Add(122*time.Minute))
	expectDue(124*time.Minute, false, "another host has succeeded")
	expectDue(125*time.Minute, true, "at the next multiple of the interval")
	if report := s.report(api.BackupIdle, epoch.Add(122*time.Minute)); report.Problem != "" || !report.Overdue.Equal(epoch.Add(140*time.Minute)) {
		t.Errorf("got %+v", report)
	}
	if s.isFullDue(epoch.Add(25*time.Hour)) || !s.isFullDue(epoch.Add(26*time.Hour)) {
		t.Error("a full backup is not due exactly once a day")
	}

	s.saved(backupAt(epoch.Add(26*time.Hour)), nil, epoch.Add(26*time.Hour))
	s.observe(api.BackupTurn{Cluster: "other", HasWorkloads: true}, epoch.Add(26*time.Hour))
	expectDue(26*time.Hour+4*time.Minute, false, "meshd names another cluster")
	if err := s.listed(nil, errNoRepository, epoch); !errors.Is(err, errRepositoryLost) {
		t.Errorf("a repository that has gone: got %v", err)
	}
}

func TestSlowBackupsLeaveTimeForMaintenance(t *testing.T) {
	s := &schedule{policy: defaultPolicy, memory: memory{Cluster: "c"}}
	s.observe(api.BackupTurn{Cluster: "c", HasWorkloads: true}, epoch)
	began := epoch.Add(time.Hour)
	if !s.isMaintenanceDue(began) || s.isMaintenanceNext(began) {
		t.Error("a check delays the first backup after a start")
	}

	ended := began.Add(2 * s.policy.Every)
	s.saved(backupAt(began), nil, ended)
	if !s.isBackupDue(ended) || !s.isMaintenanceNext(ended) {
		t.Error("the next backup goes before maintenance")
	}
}

func TestAFailingVolumeCostsNoHistory(t *testing.T) {
	all := [][]snapshot{snapshotsOf(backupAt(epoch))}
	for halfDay := 1; halfDay <= 6; halfDay++ {
		b := backupAt(epoch.Add(time.Duration(halfDay) * 12 * time.Hour))
		b.Missing = []string{"busy-0"}
		all = append(all, snapshotsOf(b))
	}

	expired := Retention{All: time.Hour, Daily: 2}.expired(catalogOf(all...), epoch.AddDate(0, 0, 9))
	// The complete backup, the first of the last two days and the newest remain.
	if want := 3 * 3; len(expired) != want || strings.Contains(fmt.Sprint(expired), "01-01T12") {
		t.Errorf("expired %v, want %d snapshots", expired, want)
	}
}

func TestMeshdCannotExpireAnotherClustersBackups(t *testing.T) {
	s := &schedule{policy: defaultPolicy}
	s.policy.Keep = Retention{All: time.Hour}
	mine := backupAt(epoch.AddDate(1, 0, 0))
	mine.Cluster = "mine"
	s.saved(mine, nil, mine.Time)
	disguised := backupAt(mine.Time.Add(time.Minute))
	s.saved(disguised, nil, disguised.Time)

	_ = s.listed(catalogOf(snapshotsOf(backupAt(epoch)), snapshotsOf(disguised)), nil, disguised.Time)
	if expired := s.expired(disguised.Time); len(expired) > 0 {
		t.Errorf("expired %v", expired)
	}
}

func TestAShorterIntervalMakesABackupDueButNotOverdue(t *testing.T) {
	daily := defaultPolicy
	daily.Every = archiveInterval
	for age, wasOverdue := range map[time.Duration]bool{3 * time.Hour: false, 3 * archiveInterval: true} {
		s := &schedule{cluster: "c", busySince: epoch, catalog: catalogOf(chainOf(epoch)...)}
		s.setPolicy(daily, epoch)
		s.saved(s.last(epoch), nil, epoch)

		now := epoch.Add(age)
		s.setPolicy(defaultPolicy, now)
		report := s.report(api.BackupIdle, now)
		if !s.isBackupDue(now) || report.Overdue.Before(now) != wasOverdue || report.Overdue.After(now.Add(2*time.Hour)) {
			t.Errorf("after %v, a backup is due: %t; the report is %+v", age, s.isBackupDue(now), report)
		}
	}
}
