package commandtest

import (
	"fmt"
	"slices"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/internal/version"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

const (
	pull   = "pull -f FILE"
	webKey = "spread.shop-web"
)

func knowMarks(s *api.Status) { s.Cell.Format = version.Format }

// afterRollback deploys a file, moves all tags, deploys another file, and rolls back. It returns the first and the second image.
func afterRollback(t *testing.T, first, second string) (l *laptop, good, bad [32]byte) {
	l = newLaptop(t)
	l.Adjust = knowMarks
	l.must(up, first)
	good = l.Held(webKey).ImageDigest

	l.Runnerd.Generation = "bad"
	l.must(up+" --pull always", second)
	bad = l.Held(webKey).ImageDigest

	l.must("rollback shop 1 --yes", "")
	return l, good, bad
}

func (l *laptop) expectImage(key string, want [32]byte) {
	l.t.Helper()
	if spec := l.Held(key); spec.ImageDigest != want || spec.Replicas == 0 {
		l.t.Errorf("%s has %d replicas of the image %.4x, want %.4x", key, spec.Replicas, spec.ImageDigest, want)
	}
}

func TestNightlyPullKeepsOutAnImageThatWasRolledBack(t *testing.T) {
	file := service("web", "")
	l, good, bad := afterRollback(t, file, file)

	for _, before := range [][]string{{pull}, {down, pull}, {}} {
		for _, command := range before {
			l.must(command, file)
		}

		l.run(up, file).ExpectError(t, exit.OK, "shop-web keeps its image", "--accept failed-image=shop-web")
		l.expectImage(webKey, good)
		if got := l.Releases[0].Refused; !slices.Equal(got, []string{api.RefusedImage, "shop-web"}) {
			t.Errorf("after %q, the alarm is about %q", before, got)
		}
	}
	l.run(up+" --wait", file).ExpectError(t, exit.NeedsOperator, "was not deployed")

	l.must(up+" --accept failed-image=web", file)
	l.expectImage(webKey, bad)
	if marks := l.Held(webKey).Marks; len(marks.Failed) > 0 || len(l.Releases[0].Refused) > 0 {
		t.Errorf("the marks are %+v, and the alarm is about %q", marks, l.Releases[0].Refused)
	}
}

func TestFixedImageFollowsOneThatWasRolledBack(t *testing.T) {
	file := service("web", "")
	l, good, bad := afterRollback(t, file, file)

	l.Runnerd.Generation = "fixed"
	l.must(up+" --pull always", file)
	fixed := l.Held(webKey).ImageDigest
	if fixed == good || fixed == bad {
		t.Fatalf("the service has the image %.4x", fixed)
	}

	l.Runnerd.Generation = "bad"
	l.must(up+" --pull always", file)
	l.expectImage(webKey, fixed)
}

func TestLinesThatCameWithAFailedImageStayOutToo(t *testing.T) {
	second := service("web", "environment: {MODE: new}")
	l, good, _ := afterRollback(t, service("web", ""), second)
	stored := l.Held(webKey)

	l.must(down, second)
	l.must(up+" --pull always", second)
	l.expectImage(webKey, good)
	if !workload.SameDefinition(stored, l.Held(webKey)) {
		t.Errorf("the service has changed: %q", workload.Diff(stored, l.Held(webKey)))
	}

	third, pinned := service("web", "environment: {MODE: other}"), fmt.Sprintf("postgres:1@sha256:%x", good)
	l.run(up+" --pull always --force --yes", third).ExpectError(t, exit.Usage, "was rolled back", pinned, "--accept failed-image=shop-web")

	l.must(down, third)
	l.run(up+" --pull always", third).ExpectError(t, exit.Failed, "previous release has been started")
	l.expectImage(webKey, good)
}

func TestMigrationOfAFailedImageDoesNotRunAgain(t *testing.T) {
	file := service("web", "depends_on: {migrate: {condition: service_completed_successfully}}") +
		fmt.Sprintf("  migrate: {image: '%s/postgres:1', command: [migrate]}\n", registry)
	l, good, _ := afterRollback(t, file, file)
	l.Adjust = func(s *api.Status) {
		knowMarks(s)
		for i, w := range s.Workloads {
			if w.Key == "job.shop-migrate" {
				s.Workloads[i].State = api.WorkloadFailed
			}
		}
	}

	job := l.Held("job.shop-migrate")
	l.must(up+" --pull always", file)
	l.expectImage(webKey, good)
	if now := l.Held("job.shop-migrate"); now.InstanceDigest() != job.InstanceDigest() {
		t.Errorf("the job runs again, in generation %d", now.Generation)
	}
}

func TestUpMarksTheSourceOfAnImageWithoutARestart(t *testing.T) {
	l, file := newLaptop(t), service("web", "")
	l.must(up, file)
	before := l.Held(webKey)
	if !before.Marks.IsZero() {
		t.Errorf("hosts of an earlier format have got the marks %+v", before.Marks)
	}

	l.Adjust = knowMarks
	releases := len(l.Releases)
	if r := l.must(up, file); r.Output != "shop-web unchanged\n" || len(l.Releases) != releases {
		t.Errorf("got %+v, and %d releases", r, len(l.Releases))
	}
	if now := l.Held(webKey); now.Marks.Source != workload.SourceTag || now.InstanceDigest() != before.InstanceDigest() {
		t.Errorf("the marks are %+v, and the changes %q", now.Marks, workload.Diff(before, now))
	}

	l.must(up, service("web", "pull_policy: never"))
	if marks := l.Held(webKey).Marks; marks.Source != workload.SourceFixed {
		t.Errorf("the marks are %+v", marks)
	}
}

func TestSnapshotFollowsTheDownloadOfANewImage(t *testing.T) {
	l := withVolume(t, "")
	l.Adjust = func(s *api.Status) {
		s.Workloads[0].Serving, s.Workloads[0].VolumeGroup = 1, "shop-db-data"
	}

	var fetchedFirst []string
	l.Volumed = func(_ string, q *volumepb.Request) []*volumepb.Summary {
		if q.GetReason() == volumepb.ReasonBeforeRelease {
			fetchedFirst = slices.Clone(l.Runnerd.Fetched)
		}
		return nil
	}

	l.Runnerd.Generation = "new"
	l.must(up+" --pull always", service("db", ""))
	if want := fmt.Sprintf("sha256:%x", l.Held(database).ImageDigest); !slices.Contains(fetchedFirst, want) {
		t.Errorf("before the snapshot, the hosts had fetched %q", fetchedFirst)
	}
}
