package cli

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/filetree"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/ipc/api"
)

func (d *fakeDaemon) answerReleases(code api.Code, payload []byte) (api.ReplyStatus, []byte) {
	switch code {
	case api.CodeKeepSecrets:
		var request api.KeepSecrets
		_ = json.Unmarshal(payload, &request)
		if request.Old != request.Present { // the tests have only one secret
			return document(api.KeptSecrets{Digest: request.Present, Rotated: []string{"TOKEN"}})
		}
		return document(api.KeptSecrets{})
	case api.CodeReleases:
		return document(slices.DeleteFunc(slices.Clone(d.releases), func(r api.Release) bool { return r.Project != string(payload) }))
	}

	var request api.Release
	if err := json.Unmarshal(payload, &request); err != nil {
		d.t.Error(err)
	}
	for i := range d.releases {
		if d.releases[i].ID == request.ID {
			d.releases[i].Outcome = request.Outcome
			return api.OK, nil
		}
	}

	request.Outcome = api.ReleaseUnproven
	request.Number = uint32(len(d.releases) + 1)
	d.releases = slices.Insert(d.releases, 0, request)
	if d.afterRelease != nil {
		d.afterRelease()
	}
	return document(request)
}

// release applies a version of web, which then reaches a state.
func (d *fakeDaemon) release(tag, state string) {
	d.t.Helper()
	d.run(strings.Replace(web2, "web:1", "web:"+tag, 1), "apply", "-f", "-").expectError(d.t, exit.OK, "web: release")
	d.workload(state, func(w *api.WorkloadStatus) { w.Good = state == "ok" })
}

func (d *fakeDaemon) expectWeb(tag string, replicas uint16) {
	d.t.Helper()
	if held := d.held("spread.web"); held.Image != "example.org/web:"+tag || held.Replicas != replicas {
		d.t.Errorf("%d replicas of %s, want %d of tag %s", held.Replicas, held.Image, replicas, tag)
	}
}

// Covers: F74.
func TestRollbackReturnsToTheLastGoodRelease(t *testing.T) {
	d := newFake(t)
	d.release("good", "ok")
	d.run("", "rollback", "web").expectError(t, exit.Failed, "no other release")
	d.release("bad", "stalled")
	d.release("slow", "updating")
	d.run("", "scale", "web=5")

	r := d.run("n\n", "rollback", "web")
	r.expectError(t, exit.Failed, "nothing was changed")
	if !strings.Contains(r.output, "-> example.org/web:good") || !strings.Contains(r.output, "No data is restored or deleted") {
		t.Errorf("the question follows %q", r.output)
	}

	d.run("y\n", "rollback", "web").expectError(t, exit.OK)
	d.expectWeb("good", 5)
	d.workload("ok", func(w *api.WorkloadStatus) { w.Good = true })
	d.run("", "rollback", "web", "-y").expectError(t, exit.Failed, "no other release")

	rows := regexp.MustCompile(`\n4 .* current, good +rollback to 1\n3 .* unproven .*\n2 .* failed .*\n1 .* good `)
	if r := d.run("", "releases", "web"); !rows.MatchString(r.output) {
		t.Errorf("releases prints\n%s", r.output)
	}
	version := fmt.Sprintf("%016x", d.held("spread.web").InstanceDigest())
	if r := d.run("", "releases", "web", "-o", "json"); !strings.Contains(r.output, version) {
		t.Errorf("no release has the version %s of status: %s", version, r.output)
	}

	d.run("", "rollback", "web", "2", "-y").expectError(t, exit.OK)
	d.beforeWrite = func() { d.keys["spread.web"][0].Sequence++ }
	d.run("", "rollback", "web", "-y").expectError(t, exit.Conflict, "modified concurrently")
	d.expectWeb("bad", 5)
}

func TestRollbackNeitherRunsNorAwaitsAMigration(t *testing.T) {
	d := newFake(t)
	const text = "job migrate { image a/b:N; project shop }\nspread web { image example.org/web:N; project shop; depends_on migrate }"
	d.run(strings.ReplaceAll(text, "N", "1"), "apply", "-f", "-").expectError(t, exit.OK)
	d.status.Workloads = []api.WorkloadStatus{
		{Key: "job.migrate", Project: "shop", State: "ended", Replicas: 1},
		{Key: "spread.web", Project: "shop", State: "ok", Good: true, Replicas: 1},
	}
	d.run(strings.ReplaceAll(text, "N", "2"), "apply", "-f", "-").expectError(t, exit.OK)
	d.status.Workloads[0].State = "failed"

	d.run("", "rollback", "web", "-y").expectError(t, exit.Usage, "colloid rollback shop")
	d.run("", "rollback", "shop", "-y", "--wait").expectError(t, exit.OK, "do not run again: migrate")
	d.expectWeb("1", 1)
	if d.held("job.migrate").Image != "a/b:2" || len(d.held("spread.web").DependsOn) > 0 {
		t.Errorf("the job has %s, and web waits for %v", d.held("job.migrate").Image, d.held("spread.web").DependsOn)
	}
}

func TestOnlyTheOperatorsOwnPushChangesAnImage(t *testing.T) {
	d := newFake(t)
	anna, bob := map[string]string{"HOME": t.TempDir()}, map[string]string{"HOME": t.TempDir()}
	load := func(operator map[string]string, content string) {
		d.runnerd.locked(func() { d.runnerd.generation, d.runnerd.references = content, []string{"example.org/web:1"} })
		d.runWith(content, operator, "image", "load", "-").expectError(t, exit.OK)
	}

	load(anna, "one")
	d.runWith(web2, bob, "apply", "-f", "-").expectError(t, exit.Failed, "was not pushed from this machine")
	d.runWith(web2, anna, "apply", "-f", "-").expect(t, exit.OK, "web created\n")

	load(bob, "two")
	asked := d.runnerd.asked()
	d.runWith(web2, anna, "apply", "-f", "-").expect(t, exit.OK, "web unchanged\n")
	d.runWith(web2, bob, "apply", "-f", "-").expectError(t, exit.OK, "use --pull")
	d.runWith(web2, bob, "apply", "-f", "-", "--pull").expect(t, exit.OK, "web updated\n")
	d.runWith(web2, anna, "apply", "-f", "-", "--pull").expect(t, exit.OK, "web unchanged\n")
	if d.runnerd.asked() != asked {
		t.Error("a cell was asked what the tag means")
	}

	load(bob, "three")
	d.run(web2, "apply", "-f", "-", "--pull").expect(t, exit.OK, "web unchanged\n")
}

func TestWaitChecksRoutesAtTheEdges(t *testing.T) {
	routing := map[string]string{"a": api.EndpointRouting}
	valid := time.Now().Add(time.Hour)
	for _, test := range []struct {
		report api.RouteReport
		exit   int
		says   string
	}{
		{api.RouteReport{States: routing, Expires: valid}, exit.OK, "web serves https://shop.test/api\n"},
		{api.RouteReport{States: map[string]string{"a": api.EndpointEjected}, Expires: valid}, exit.Failed, "on port 81"},
		{api.RouteReport{Expires: valid}, exit.Failed, "does not route"},
		{api.RouteReport{States: routing, Error: "rate limited"}, exit.Failed, "has no certificate: rate limited"},
		{api.RouteReport{States: routing, Error: "NXDOMAIN", NeedsDNS: true}, exit.NeedsDNS, "shop.test  AAAA  2001:db8::1"},
	} {
		d := newFake(t)
		d.workload("ok", func(w *api.WorkloadStatus) { w.Good = true })
		d.status.Ingress = &api.Ingress{
			Edges: []api.Edge{{Cell: ownActor, Up: true, HTTPS: []string{"[::]:443"}, Addresses: []string{"2001:db8::1"}}},
			Routes: []api.Route{{
				Host: "shop.test", Path: "/api", Workload: "web", Port: 81, TLS: "acme",
				Edges: map[string]api.RouteReport{ownActor: test.report},
			}},
		}

		r := d.run(web2, "apply", "-f", "-", "--wait", "--timeout", "1ns")
		if r.exit != test.exit || !strings.Contains(r.output+r.errors, test.says) {
			t.Errorf("got %+v, want exit %d and %q", r, test.exit, test.says)
		}
	}
}

func TestRollbackSignsNoPlantedRevision(t *testing.T) {
	d := newFake(t)
	d.release("old", "ok")
	d.release("new", "ok")

	d.trust.Pin(trusttest.Key("root"))
	for _, statement := range trusttest.Roster("root", 1, 1, "other") {
		if _, err := d.trust.Add(statement); err != nil {
			t.Fatal(err)
		}
	}
	d.refuse[api.CodeValidate] = refusal{api.ErrorUnsigned, "unsigned"}

	key := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(key, fmt.Appendf(nil, "%s%x", filetree.KeyFilePrefix, trusttest.Private("admin").Seed()), 0o600); err != nil {
		t.Fatal(err)
	}

	revision := &d.releases[1].Revisions[0]
	for _, test := range []struct {
		signer string
		signed []byte
		exit   int
	}{
		{"admin", revision.Spec, exit.OK},
		{"admin", d.releases[0].Revisions[0].Spec, exit.Failed},
		{"other", revision.Spec, exit.Failed}, // the deploy key of another project
		{"attacker", revision.Spec, exit.Failed},
	} {
		revision.Statement = trusttest.Sign(&d.trust.Store, test.signer, revision.Key, test.signed).Encode()
		d.runWith("", map[string]string{client.EnvironmentOperatorKey: key}, "rollback", "web", "--dry-run").expectError(t, test.exit)
	}
}

func TestAnInterruptedApplyLeavesTheWayBack(t *testing.T) {
	d := newFake(t)
	d.release("good", "ok")

	d.beforeWrite = func() { d.refuse[api.CodeRecordRelease] = refusal{api.ErrorIO, "interrupted"} }
	d.run(web2, "apply", "-f", "-").expectError(t, exit.OK, "interrupted")
	d.beforeWrite = nil
	clear(d.refuse)

	d.run("", "rollback", "web", "-y").expectError(t, exit.OK)
	d.expectWeb("good", 2)
}

func TestEachRollbackGoesFurtherBack(t *testing.T) {
	d := newFake(t)
	for _, tag := range []string{"1", "2", "3"} {
		d.release(tag, "ok")
	}
	for _, tag := range []string{"2", "1"} {
		d.run("", "rollback", "web", "-y").expectError(t, exit.OK)
		d.expectWeb(tag, 2)
	}
	d.run("", "rollback", "web", "-y").expectError(t, exit.Failed, "no other release")
	d.run("", "rollback", "web", "1", "-y").expectError(t, exit.OK)

	// A rollback that fails has not replaced the release before it.
	d.workload("stalled", nil)
	d.run("", "rollback", "web", "-y").expectError(t, exit.OK)
	d.expectWeb("2", 2)
}

func TestARollbackThatChangesNothingFails(t *testing.T) {
	d := newFake(t)
	for _, secret := range []string{"right", "wrong"} {
		d.run("spread web { image a/b:1; secret TOKEN from literal "+secret+" }", "apply", "-f", "-").expectError(t, exit.OK)
		d.workload("ok", func(w *api.WorkloadStatus) { w.Good = true })
	}

	wrong := d.held("spread.web").EnvironmentDigest
	d.run("", "rollback", "web", "-y").expectError(t, exit.Failed, "colloid rollback web 1 --restore-secrets")
	d.run("", "rollback", "web", "1", "--restore-secrets", "-y").expectError(t, exit.OK)
	if d.held("spread.web").EnvironmentDigest == wrong {
		t.Error("the secret has not returned")
	}
}

func TestApplyRunsAFailedJobAgain(t *testing.T) {
	d := newFake(t)
	const text = "job migrate { image a/b:1 }"
	d.run(text, "apply", "-f", "-").expectError(t, exit.OK)

	for state, result := range map[api.WorkloadState]string{api.WorkloadFailed: "retried", api.WorkloadEnded: "unchanged"} {
		d.status.Workloads = []api.WorkloadStatus{{Key: "job.migrate", State: state, Replicas: 1}}
		before := d.held("job.migrate").InstanceDigest()
		d.run(text, "apply", "-f", "-").expect(t, exit.OK, "migrate "+result+"\n")

		runsAgain := d.held("job.migrate").InstanceDigest() != before
		if runsAgain != (state == api.WorkloadFailed) {
			t.Errorf("a job that has %s runs again: %v", state, runsAgain)
		}
	}
}

func TestRollbackCrossesTheFirstVolume(t *testing.T) {
	d := newFake(t)
	serves := func(key string, replicas uint16) {
		t.Helper()
		d.status.Workloads = []api.WorkloadStatus{{Key: key, Project: "shop", State: "ok", Good: true}}
		for other, values := range d.keys {
			if other != key && !values[0].Deleted {
				t.Errorf("%s runs beside %s", other, key)
			}
		}
		if got := d.held(key).Replicas; got != replicas {
			t.Errorf("%s has %d replicas, want %d", key, got, replicas)
		}
	}

	const text = "name: shop\nvolumes: {data: {}}\nservices:\n  web: {image: 'a/b:1', %s}\n"
	d.run(fmt.Sprintf(text, "scale: 3"), "apply", "-f", "-").expectError(t, exit.OK)
	serves("spread.shop-web", 3)
	d.run(fmt.Sprintf(text, "volumes: ['data:/data']"), "apply", "-f", "-").expectError(t, exit.OK)
	serves("stateful.shop-web", 1)

	d.run("", "rollback", "shop", "-y").expectError(t, exit.OK)
	serves("spread.shop-web", 3)
	d.run("", "rollback", "shop", "2", "-y").expectError(t, exit.OK)
	serves("stateful.shop-web", 1)
}

func TestWaitFailsIfItsReleaseIsUndone(t *testing.T) {
	d := newFake(t)
	d.release("good", "ok")

	good := d.keys["spread.web"]
	d.afterRelease = func() { d.keys["spread.web"] = good }
	d.run(web2, "apply", "-f", "-", "--wait").expectError(t, exit.NeedsOperator, "superseded")
}

func TestWaitSucceedsOnlyAfterAPeerHasAnswered(t *testing.T) {
	for _, c := range []struct {
		peers api.CatchUp
		exit  int
	}{
		{api.CatchUp{}, exit.OK},
		{api.CatchUp{Peers: 2}, exit.OK},
		{api.CatchUp{Peers: 2, Living: 2, Answered: 1}, exit.OK},
		{api.CatchUp{Peers: 2, Living: 1}, exit.Failed},
	} {
		d := newFake(t)
		d.workload("ok", func(w *api.WorkloadStatus) { w.Good = true })
		d.peers = c.peers
		if r := d.run(web2, "apply", "-f", "-", "--wait", "--timeout", "1ns"); r.exit != c.exit {
			t.Errorf("with %+v: got %+v, want exit %d", c.peers, r, c.exit)
		}
	}
}

func TestWaitFailsIfAPeerKnowsALaterRelease(t *testing.T) {
	d := newFake(t)
	d.release("good", "ok")

	later := d.keys["spread.web"]
	d.afterRelease = func() { d.onCatchUp = func() { d.keys["spread.web"] = later } }
	d.workload("ok", func(w *api.WorkloadStatus) { w.Good = true })
	d.run(web2, "apply", "-f", "-", "--wait").expectError(t, exit.NeedsOperator, "superseded")
}

func TestChangeIsPlannedOnWhatOtherCellsKnow(t *testing.T) {
	d := newFake(t)
	d.hold(web2)
	d.onCatchUp = func() { clear(d.keys) } // another cell has deleted the workload
	d.run(web2, "apply", "-f", "-").expect(t, 0, "web created\n")
}

func TestOnlyPlainStatusStaysLocal(t *testing.T) {
	for command, want := range map[string]int{"status": 0, "status web": 1, "ps": 1, "scale web 3": 1} {
		d := newFake(t)
		d.hold(web2)

		catchUps := 0
		d.onCatchUp = func() { catchUps++ }
		d.run("", strings.Fields(command)...)
		if catchUps != want {
			t.Errorf("%s caught up %d times, want %d", command, catchUps, want)
		}
	}
}

func TestCellWithoutPeersAcceptsAChangeWithAWarning(t *testing.T) {
	d := newFake(t)
	d.peers = api.CatchUp{Peers: 2, Living: 2}
	d.run(web2, "apply", "-f", "-").expectError(t, exit.OK, "reached no other host")
}
