package commandtest

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

// Covers: F74.
func TestRollbackReturnsToTheLastGoodRelease(t *testing.T) {
	d := clitest.New(t)
	d.ReleaseWeb("good", "ok")
	d.Run("", "rollback", "web").ExpectError(t, exit.Failed, "no other release")
	d.ReleaseWeb("bad", "stalled")
	d.ReleaseWeb("slow", "updating")
	d.Run("", "scale", "web=5")

	r := d.Run("n\n", "rollback", "web")
	r.ExpectError(t, exit.Failed, "nothing was changed")
	if !strings.Contains(r.Output, "-> example.org/web:good") || !strings.Contains(r.Output, "No data is restored or deleted") {
		t.Errorf("the question follows %q", r.Output)
	}

	d.Run("y\n", "rollback", "web").ExpectError(t, exit.OK)
	d.ExpectWeb("good", 5)
	d.ReportWeb("ok", func(w *api.WorkloadStatus) { w.Good = true })
	d.Run("", "rollback", "web", "-y").ExpectError(t, exit.Failed, "no other release")

	rows := regexp.MustCompile(`\n4 .* current, good +rollback to 1\n3 .* unproven .*\n2 .* failed .*\n1 .* good `)
	if r := d.Run("", "releases", "web"); !rows.MatchString(r.Output) {
		t.Errorf("releases prints\n%s", r.Output)
	}
	version := fmt.Sprintf("%016x", d.Held("spread.web").InstanceDigest())
	if r := d.Run("", "releases", "web", "-o", "json"); !strings.Contains(r.Output, version) {
		t.Errorf("no release has the version %s of status: %s", version, r.Output)
	}

	d.Run("", "rollback", "web", "2", "-y").ExpectError(t, exit.OK)
	d.BeforeWrite = func() { d.Store.Heads["spread.web"][0].Stamp++ }
	d.Run("", "rollback", "web", "-y").ExpectError(t, exit.Conflict, "modified concurrently")
	d.ExpectWeb("bad", 5)
}

func TestRollbackNeitherRunsNorAwaitsAMigration(t *testing.T) {
	d := clitest.New(t)
	const text = "job migrate { image a/b:N; project shop }\nspread web { image example.org/web:N; project shop; depends_on migrate }"
	d.Run(strings.ReplaceAll(text, "N", "1"), "apply", "-f", "-").ExpectError(t, exit.OK)
	d.Status.Workloads = []api.WorkloadStatus{
		{Key: "job.migrate", Project: "shop", State: "ended", Replicas: 1},
		{Key: "spread.web", Project: "shop", State: "ok", Good: true, Replicas: 1},
	}
	d.Run(strings.ReplaceAll(text, "N", "2"), "apply", "-f", "-").ExpectError(t, exit.OK)
	d.Status.Workloads[0].State = "failed"

	d.Run("", "rollback", "web", "-y").ExpectError(t, exit.Usage, "colloid rollback shop")
	d.Run("", "rollback", "shop", "-y", "--wait").ExpectError(t, exit.OK, "do not run again: migrate")
	d.ExpectWeb("1", 1)
	if d.Held("job.migrate").Image != "a/b:2" || len(d.Held("spread.web").DependsOn) > 0 {
		t.Errorf("the job has %s, and web waits for %v", d.Held("job.migrate").Image, d.Held("spread.web").DependsOn)
	}
}

func TestRollbackSignsNoPlantedRevision(t *testing.T) {
	d := clitest.New(t)
	d.ReleaseWeb("old", "ok")
	d.ReleaseWeb("previous", "ok") // the newest statement vouches for this one
	d.ReleaseWeb("new", "ok")

	clear(d.Store.History) // so that only the release's own statement vouches for the revision
	revision := &d.Releases[2].Revisions[0]
	for _, test := range []struct {
		signer string
		signed []byte
		exit   int
	}{
		{"admin", revision.Spec, exit.OK},
		{"admin", d.Releases[0].Revisions[0].Spec, exit.Failed},
		{"ci", revision.Spec, exit.Failed}, // the deploy key of another project
		{"attacker", revision.Spec, exit.Failed},
	} {
		revision.Statement = trusttest.Sign(d.Store, test.signer, revision.Key, test.signed).Encode()
		d.Run("", "rollback", "web", "1", "--dry-run").ExpectError(t, test.exit)
	}
}

func TestAnInterruptedApplyLeavesTheWayBack(t *testing.T) {
	d := clitest.New(t)
	d.ReleaseWeb("good", "ok")

	d.BeforeWrite = func() { d.Refuse[api.CodeRecordRelease] = clitest.Refusal(api.ErrorIO, "interrupted") }
	d.Run(clitest.Web2, "apply", "-f", "-").ExpectError(t, exit.OK, "interrupted")
	d.BeforeWrite = nil
	clear(d.Refuse)

	d.Run("", "rollback", "web", "-y").ExpectError(t, exit.OK)
	d.ExpectWeb("good", 2)
}

func TestEachRollbackGoesFurtherBack(t *testing.T) {
	clitest.SignedAndUnsigned(t, func(t *testing.T, d *clitest.Cluster) {
		for _, tag := range []string{"1", "2", "3"} {
			d.ReleaseWeb(tag, "ok")
		}
		for _, tag := range []string{"2", "1"} {
			d.Run("", "rollback", "web", "-y").ExpectError(t, exit.OK)
			d.ExpectWeb(tag, 2)
		}
		d.Run("", "rollback", "web", "-y").ExpectError(t, exit.Failed, "no other release")
		d.Run("", "rollback", "web", "1", "-y").ExpectError(t, exit.OK)

		// A rollback that fails has not replaced the release before it.
		d.ReportWeb("stalled", nil)
		d.Run("", "rollback", "web", "-y").ExpectError(t, exit.OK)
		d.ExpectWeb("2", 2)
	})
}

func TestARollbackThatChangesNothingFails(t *testing.T) {
	d := clitest.New(t)
	for _, secret := range []string{"right", "wrong"} {
		d.Run("spread web { image a/b:1; secret TOKEN from literal "+secret+" }", "apply", "-f", "-").ExpectError(t, exit.OK)
		d.ReportWeb("ok", func(w *api.WorkloadStatus) { w.Good = true })
	}

	wrong := d.Held("spread.web").EnvironmentDigest
	d.Run("", "rollback", "web", "-y").ExpectError(t, exit.Failed, "colloid rollback web 1 --restore-secrets")
	d.Run("", "rollback", "web", "1", "--restore-secrets", "-y").ExpectError(t, exit.OK)
	if d.Held("spread.web").EnvironmentDigest == wrong {
		t.Error("the secret has not returned")
	}
}

func TestRollbackCrossesTheFirstVolume(t *testing.T) {
	d := clitest.New(t)
	serves := func(key string, replicas uint16) {
		t.Helper()
		d.Status.Workloads = []api.WorkloadStatus{{Key: key, Project: "shop", State: "ok", Good: true}}
		for _, other := range d.WorkloadKeys() {
			if other != key {
				t.Errorf("%s runs beside %s", other, key)
			}
		}
		if got := d.Held(key).Replicas; got != replicas {
			t.Errorf("%s has %d replicas, want %d", key, got, replicas)
		}
	}

	const text = "name: shop\nvolumes: {data: {}}\nservices:\n  web: {image: 'a/b:1', %s}\n"
	d.Run(fmt.Sprintf(text, "scale: 3"), "apply", "-f", "-").ExpectError(t, exit.OK)
	serves("spread.shop-web", 3)
	d.Run(fmt.Sprintf(text, "volumes: ['data:/data']"), "apply", "-f", "-").ExpectError(t, exit.OK)
	serves("stateful.shop-web", 1)

	d.Run("", "rollback", "shop", "-y").ExpectError(t, exit.OK)
	serves("spread.shop-web", 3)
	d.Run("", "rollback", "shop", "2", "-y").ExpectError(t, exit.OK)
	serves("stateful.shop-web", 1)
}
