package e2e

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
)

// siteFault is one way in which an image is broken. In its scripts, `sql` runs a statement, $TABLE has the clients' writes, and
// $COLUMN repeats in that table.
type siteFault struct {
	name             string
	migration, start string
	// problem must match the notification.
	problem string
}

var siteFaults = []siteFault{
	{name: "only 404s", start: `exec nc -ll -p $PORT -e answer 404`, problem: "answers 404"},
	{name: "a migration that fails halfway", problem: "has (exited|failed)",
		migration: `if sql "CREATE TABLE half (done int)"; then sql "DELETE FROM $TABLE"; exit 1; fi`},
	{name: "a migration that fails on the real data", problem: "has (exited|failed)",
		migration: `sql "CREATE UNIQUE INDEX only_one ON $TABLE ($COLUMN)"`},
	{name: "only 500s", start: `exec nc -ll -p $PORT -e answer 500`, problem: "answers 500"},
	{name: "a crash", start: `exit 1`, problem: "has exited"},
	{name: "a hang at each request", start: `exec nc -ll -p $PORT -e sleep 9999`, problem: "answers nothing"},
	{name: "a hang at the start", start: `exec sleep 9999`, problem: "has not become ready"},
}

// faultOf returns the fault of a night's image, or nil. Every fifth is broken, and no site has a fault twice in a hundred nights.
func faultOf(night, sites int) *siteFault {
	if night%5 != 1 {
		return nil
	}
	return &siteFaults[(night%sites+2*(night/5/sites))%len(siteFaults)]
}

// nights returns the range of nights to test. COLLOID_NIGHTS=40-99 continues a run that was cut off.
func nights(t *testing.T) (first, last int) {
	text := os.Getenv("COLLOID_NIGHTS")
	if text == "" {
		return 0, testenv.Size(10, 100) - 1
	}

	if _, err := fmt.Sscanf(text, "%d-%d", &first, &last); err != nil {
		t.Fatalf("COLLOID_NIGHTS is %q, expected FIRST-LAST", text)
	}
	return first, last
}

// TestNightlyUpdatesNeedNobody gives the nights to the sites in turn. Each site has a host of its own, and clients that write.
func TestNightlyUpdatesNeedNobody(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	testenv.Needs(t, testenv.BlockDevices)
	t.Parallel()
	first, last := nights(t)

	for index, kind := range siteKinds {
		t.Run(kind.name, func(t *testing.T) {
			t.Parallel()
			s := startNightlySite(t, kind)
			s.switchOn()
			stop := s.writeMeanwhile()

			for night := first; night <= last; night++ {
				if night%len(siteKinds) == index {
					s.passNight(night, faultOf(night, len(siteKinds)))
				}
			}

			confirmed, failed := stop()
			stored := s.query("SELECT " + s.title + " FROM " + s.table)
			lost := slices.DeleteFunc(slices.Clone(confirmed), func(title string) bool { return slices.Contains(stored, title) })
			if len(lost) > 0 || len(confirmed) == 0 {
				t.Errorf("of %d confirmed writes, %q are lost", len(confirmed), lost)
			}
			t.Logf("%d writes were confirmed, and %d failed", len(confirmed), failed)
		})
	}
}

// switchOn turns the nightly updates on.
func (s *nightlySite) switchOn() {
	arguments := []string{"--nightly", s.name, "--watch", "3s", "--deadline", "2m"}
	if s.url != "" {
		if _, errors := s.update(1, arguments...); !strings.Contains(errors, "--url") {
			s.t.Fatal("the refusal does not name --url")
		}
		arguments = append(arguments, "--url", s.url)
	}

	s.update(0, arguments...)
	s.prints(0, "Nightly updates: "+s.name, "status")
}

// passNight moves the site's tag, and lets the timer run until the image is old enough, and an earlier failure is a week ago.
func (s *nightlySite) passNight(night int, fault *siteFault) {
	began, version := time.Now(), fmt.Sprint("night", night)
	s.release(version, fault)
	if s.database != nil && fault == nil && night%3 == 0 {
		s.releaseDatabase(version)
	}

	s.day++
	s.tick(s.day)
	s.expectVersions() // the image is too young

	s.day += 7
	s.tick(s.day)

	result := "updated"
	if fault == nil {
		s.versions = append(s.versions, version)
		s.awaitAlarms(api.AlarmUpdateHeld, 0)
	} else {
		result = "kept out " + fault.name
		s.awaitNotification(fault.problem)
	}

	s.expectVersions()
	s.expectNoCopy()
	s.t.Logf("night %d: %s after %.0f s", night, result, time.Since(began).Seconds())
}

// expectVersions checks that production runs the last good image, and that its data has seen all good ones and no other.
func (s *nightlySite) expectVersions() {
	s.t.Helper()
	running := s.run(s.cell, 0, "exec", s.name+"-app", "--", "cat", "/version")
	seen := s.query("SELECT DISTINCT name FROM versions ORDER BY name")

	if running != s.versions[len(s.versions)-1] || !slices.Equal(seen, slices.Sorted(slices.Values(s.versions[1:]))) {
		s.t.Fatalf("production runs %q, and its data has seen %q; the good versions are %q", running, seen, s.versions)
	}
}
