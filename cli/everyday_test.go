package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

func TestComposeProjectLifecycle(t *testing.T) {
	d, file := newFake(t), filepath.Join(t.TempDir(), "compose.yaml")
	services := func(text string) {
		if err := os.WriteFile(file, []byte("name: shop\nservices: {"+text+"}"), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	services(`db: {image: a}, web: {image: "b:${SHOP_TAG:-1}"}`)
	d.run("", "apply", "-f", file).expect(t, 0, "shop-db created\nshop-web created\n")
	d.run("", "apply", "-f", file, "-p", "blog", "--set", "SHOP_TAG=2").expect(t, 0, "blog-db created\nblog-web created\n")
	d.run("", "diff", "-f", file).expect(t, 0, "")
	d.run("", "apply", "-f", file, "--set", "SHOP_TGA=2").expectError(t, exit.Usage, "not used")
	d.run("", "logs", "db").expectError(t, exit.Failed, "did you mean blog-db or shop-db?")
	native := runCommand("", nil, "convert", "-f", file).output
	d.run(native, "apply", "-f", "-").expect(t, 0, "shop-db unchanged\nshop-web unchanged\n")

	d.hold("spread shop-own { image a }")
	for text, want := range map[string]string{
		"web: {image: a, privileged: true}": "service web: privileged", "own: {image: a}": "outside this project",
	} {
		services("db: {image: changed}, " + text)
		if r := d.run("", "apply", "-f", file); r.exit == 0 || !strings.Contains(r.errors, want) || d.writes != 4 {
			t.Errorf("%s: %d writes, %+v", text, d.writes, r)
		}
	}

	// A native workload keeps its kind, while a service's follows its volumes.
	d.run("stateful shop-own { image a; volume data /data }", "apply", "-f", "-").expectError(t, exit.Failed, "cannot change its kind")
	services("db: {image: changed}, web: {image: a, volumes: [/data]}")
	d.run("", "apply", "-f", file, "wbe").expectError(t, exit.Usage, "no service")
	d.run("", "apply", "-f", file, "web").expect(t, 0, "shop-web updated\n")

	services("db: {image: a}")
	d.run("", "apply", "-f", file).expect(t, 0, "shop-db unchanged\n")
	d.run("", "apply", "-f", file, "--remove-orphans").expect(t, 0, "shop-db unchanged\nshop-web deleted\n")
	d.run("", "delete", "-f", file, "-p", "blog").expect(t, 0, "blog-db deleted\nblog-web deleted\n")

	services("store: {image: a, volumes: [/data]}")
	d.run("", "apply", "-f", file).expect(t, 0, "shop-store created\n")
	d.run("", "scale", "shop-store=2").expectError(t, exit.Usage, "cannot share a volume")
}

func TestScaleKeepsInstancesAndRestartReplacesThem(t *testing.T) {
	d := newFake(t)
	first := d.held(d.hold(web2)).InstanceDigest()
	d.run("", "scale", "web=9", "missing=1").expectError(t, exit.Failed, "not found")
	d.run("", "scale", "web", "5").expect(t, 0, "web scaled\n")
	if d.writes != 1 || d.held("spread.web").InstanceDigest() != first {
		t.Error("scale wrote too much")
	}

	d.run("", "restart", "web").expect(t, 0, "web restarting\n")
	d.run(web5, "apply", "-f", "-").expect(t, 0, "web unchanged\n")
	if d.held("spread.web").InstanceDigest() == first {
		t.Error("restart kept the version")
	}
}

func TestScaleAndRestartDoNotBringBackAFailedVersion(t *testing.T) {
	for _, arguments := range [][]string{{"scale", "web=5"}, {"restart", "web"}} {
		d := newFake(t)
		d.hold(strings.Replace(web5, "web:1", "web:bad", 1))
		d.keys["rollout.web.good"] = d.keys["rollout.web.past-"+d.former(web2)]
		d.status.Workloads = []api.WorkloadStatus{{Key: "spread.web", State: "stalled"}}
		d.run("", arguments...).expectError(t, exit.Usage, "its update has stalled")

		d.status.Workloads = []api.WorkloadStatus{{Key: "spread.web", State: "held", Desired: d.instances("spread.web")}}
		r := d.run("", arguments...)
		if spec := d.held("spread.web"); r.exit != exit.OK || spec.Image != "example.org/web:1" || spec.Replicas != 5 {
			t.Errorf("%v: %+v, and stored %s", arguments, r, workload.Summary(spec))
		}
	}
}

func TestRecreatedJobGetsNewVersion(t *testing.T) {
	const job = "job migrate { image a }"
	d := newFake(t)
	first := d.held(d.hold(job)).InstanceDigest()
	d.run("", "delete", "migrate").expect(t, 0, "migrate deleted\n")
	d.run(job, "apply", "-f", "-").expect(t, 0, "migrate created\n")
	d.run(job, "apply", "-f", "-").expect(t, 0, "migrate unchanged\n")
	if d.held("job.migrate").InstanceDigest() == first {
		t.Error("the job kept its version, so its previous result still counts")
	}
}

func TestWaitExitStatus(t *testing.T) {
	for _, c := range []struct {
		kind, state string
		good        bool
		exit        int
	}{
		{"spread", "ok", true, exit.OK}, {"spread", "ok", false, exit.Failed}, {"spread", "held", true, exit.NeedsOperator},
		{"job", "ok", true, exit.Failed}, {"job", "ended", false, exit.OK}, {"job", "failed", false, exit.NeedsOperator},
	} {
		d := newFake(t)
		d.status.Workloads = []api.WorkloadStatus{{Key: c.kind + ".a", State: api.WorkloadState(c.state), Good: c.good, Replicas: 1}}
		if r := d.run(c.kind+" a { image a }", "apply", "-f", "-", "--wait", "--timeout", "1ns"); r.exit != c.exit {
			t.Errorf("%+v: %+v", c, r)
		}
	}
}

// A Compose project often has a job, and watching the project must still end.
func TestRolloutOfAFinishedJobIsOver(t *testing.T) {
	for state, want := range map[string]int{"ended": exit.OK, "scheduled": exit.OK, "failed": exit.NeedsOperator} {
		d := newFake(t)
		d.status.Workloads = []api.WorkloadStatus{{Key: "job.a", State: api.WorkloadState(state), Replicas: 1}}
		if r := d.run("", "releases", "status", "job.a"); r.exit != want {
			t.Errorf("%s: exit status %d, want %d: %+v", state, r.exit, want, r)
		}
	}
}

func TestListingsFitTheTerminalAndNameHosts(t *testing.T) {
	d := newFake(t)
	d.status = sampleStatus(d)
	long := "on cell 00000000000000b2: " + strings.Repeat("too long ", 30) + "END"
	w := &d.status.Workloads[0]

	d.status.Conflicts, w.Reason, w.Instances[1].Reason, d.status.Alarms[0].Text = nil, long, long, long
	for command, want := range map[string]string{
		"status": "\n  on cell two: too", "status api": "api@one: ready", "ps --cell two": "END", "cells": "two",
		"releases status api": "END", "events one": "api@one: ready",
	} {
		d.hold(api1)
		r := d.runWith("", map[string]string{"COLUMNS": "80"}, strings.Fields(command)...)
		for line := range strings.SplitSeq(r.output, "\n") {
			if len([]rune(line)) > 80 || !strings.Contains(r.output, want) {
				t.Fatalf("%s: want %q within 80 columns, got\n%s%s", command, want, r.output, r.errors)
			}
		}
	}
}

func TestTyposGetSuggestions(t *testing.T) {
	d := newFake(t)
	d.status = sampleStatus(d)
	for command, want := range map[string]string{
		"statsu": "status", "aply -f x": "apply", "images prnue": "prune", "apply --wiat": "--wait", "status wbe": "web",
		"cells drain twoo": "two",
	} {
		if r := d.run("", strings.Fields(command)...); r.exit == 0 || !strings.Contains(r.errors, "did you mean "+want) {
			t.Errorf("%s: %+v", command, r)
		}
	}
}

func TestRenamedServiceDoesNotShareItsVolumeWithItself(t *testing.T) {
	d := newFake(t)
	file := filepath.Join(t.TempDir(), "compose.yaml")
	name := func(service string) {
		text := `{name: shop, volumes: {data: {}}, services: {` + service + `: {image: a, volumes: ["data:/data"]}}}`
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	name("redis")
	d.run("", "apply", "-f", file)

	name("cache")
	if r := d.run("", "apply", "-f", file); r.exit == 0 || !strings.Contains(r.errors, "--remove-orphans") || d.writes != 1 {
		t.Fatalf("%d writes, %+v", d.writes, r)
	}

	r := d.run("", "apply", "-f", file, "--remove-orphans")
	_, afterwards, _ := strings.Cut(r.output, "shop-redis deleted")
	if !strings.Contains(afterwards, "shop-cache created") {
		t.Errorf("the old service is not deleted first: %+v", r)
	}
}

func TestApplyTiesAWorkloadToTheDependencyThatChangesWithIt(t *testing.T) {
	d := newFake(t)
	apply := func(app, migration string) {
		d.run("spread app { image "+app+"; depends_on migrate completed }\njob migrate { image "+migration+" }", "apply", "-f", "-")
	}

	apply("a", "a")
	apply("b", "b")
	if d.held("spread.app").DependsOn[0].Outdated == 0 {
		t.Error("the application would accept the previous migration")
	}

	apply("b", "b")
	apply("b", "c")
	if d.writes != 5 {
		t.Errorf("%d writes, want none for an unchanged application", d.writes)
	}
}

func TestRestartBeginsWithTheDependencies(t *testing.T) {
	d := newFake(t)
	d.run("job migrate { image a; project shop; depends_on db healthy }\nspread db { image a; project shop }", "apply", "-f", "-")
	d.run("", "restart", "migrate", "db").expect(t, 0, "db restarting\nmigrate restarting\n")
	if d.held("job.migrate").DependsOn[0].Outdated == 0 {
		t.Error("the migration would accept the database that is about to stop")
	}
}

// The tag may have moved to a version that cannot read the data, or name an image that only a colleague has pushed.
func TestRenamedServiceKeepsItsImage(t *testing.T) {
	d := newFake(t)
	file := filepath.Join(t.TempDir(), "compose.yaml")
	apply := func(service string, flags ...string) [32]byte {
		text := "name: shop\nservices: {" + service + ": {image: example.org/db}}"
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}

		d.runnerd.locked(func() { d.runnerd.generation = service })
		r := d.run("", append([]string{"apply", "-f", file, "--remove-orphans"}, flags...)...)
		r.expectError(t, exit.OK)
		if service != "old" {
			r.expectError(t, exit.OK, "renamed a service, it is down")
		}
		return d.held("spread.shop-" + service).ImageDigest
	}

	first := apply("old")
	if apply("new") != first {
		t.Error("the rename has changed the image")
	}
	if apply("newer", "--pull") == first {
		t.Error("--pull has not changed the image")
	}
}
