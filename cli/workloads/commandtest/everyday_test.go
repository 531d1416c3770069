package commandtest

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

func TestComposeProjectLifecycle(t *testing.T) {
	d, file := clitest.New(t), filepath.Join(t.TempDir(), "compose.yaml")
	services := func(text string) {
		if err := os.WriteFile(file, []byte("name: shop\nservices: {"+text+"}"), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	services(`db: {image: a}, web: {image: "b:${SHOP_TAG:-1}"}`)
	d.Run("", "apply", "-f", file).Expect(t, 0, "shop-db created\nshop-web created\n")
	d.Run("", "apply", "-f", file, "-p", "blog", "--set", "SHOP_TAG=2").Expect(t, 0, "blog-db created\nblog-web created\n")
	d.Run("", "apply", "--dry-run", "-f", file).Expect(t, 0, "shop-db unchanged (dry run)\nshop-web unchanged (dry run)\n")
	d.Run("", "apply", "-f", file, "--set", "SHOP_TGA=2").ExpectError(t, exit.Usage, "not used")
	d.Run("", "logs", "db").ExpectError(t, exit.Failed, "did you mean blog-db or shop-db?")
	native := clitest.Run("", nil, "convert", "-f", file).Output
	d.Run(native, "apply", "-f", "-").Expect(t, 0, "shop-db unchanged\nshop-web unchanged\n")

	d.Hold("spread shop-own { image a }")
	for text, want := range map[string]string{
		"web: {image: a, privileged: true}": "service web: privileged", "own: {image: a}": "outside this project",
	} {
		services("db: {image: changed}, " + text)
		if r := d.Run("", "apply", "-f", file); r.Exit == 0 || !strings.Contains(r.Errors, want) || d.Writes != 4 {
			t.Errorf("%s: %d writes, %+v", text, d.Writes, r)
		}
	}

	// A native workload keeps its kind, while a service's follows its volumes.
	d.Run("stateful shop-own { image a; volume data /data }", "apply", "-f", "-").ExpectError(t, exit.Failed, "cannot change its kind")
	services("db: {image: changed}, web: {image: a, volumes: [/data]}")
	d.Run("", "apply", "-f", file, "wbe").ExpectError(t, exit.Usage, "no service")
	d.Run("", "apply", "-f", file, "web").Expect(t, 0, "shop-web updated\n")

	services("db: {image: a}")
	d.Run("", "apply", "-f", file).Expect(t, 0, "shop-db unchanged\n")
	d.Run("", "apply", "-f", file, "--remove-orphans").Expect(t, 0, "shop-db unchanged\nshop-web deleted\n")
	d.Run("", "delete", "-f", file, "-p", "blog").Expect(t, 0, "blog-db deleted\nblog-web deleted\n")

	services("store: {image: a, volumes: [/data]}")
	d.Run("", "apply", "-f", file).Expect(t, 0, "shop-store created\n")
	d.Run("", "scale", "shop-store=2").ExpectError(t, exit.Usage, "cannot share a volume")
}

func TestScaleKeepsInstancesAndRestartReplacesThem(t *testing.T) {
	d := clitest.New(t)
	first := d.Held(d.Hold(clitest.Web2)).InstanceDigest()
	d.Run("", "scale", "web=9", "missing=1").ExpectError(t, exit.Failed, "not found")
	d.Run("", "scale", "web", "5").Expect(t, 0, "web scaled\n")
	if d.Writes != 1 || d.Held("spread.web").InstanceDigest() != first {
		t.Error("scale wrote too much")
	}

	d.Run("", "restart", "web").Expect(t, 0, "web restarting\n")
	d.Run(clitest.Web5, "apply", "-f", "-").Expect(t, 0, "web unchanged\n")
	if d.Held("spread.web").InstanceDigest() == first {
		t.Error("restart kept the version")
	}
}

func TestScaleAndRestartDoNotBringBackAFailedVersion(t *testing.T) {
	for _, arguments := range [][]string{{"scale", "web=5"}, {"restart", "web"}} {
		d := clitest.New(t)
		d.Drop(d.Hold(clitest.Web2)) // the good version was signed once
		d.Hold(strings.Replace(clitest.Web5, "web:1", "web:bad", 1))
		_, good := d.Encode(clitest.Web2)
		d.Set("rollout.web.good", good)
		desired := fmt.Sprintf("%016x", d.Held("spread.web").InstanceDigest())
		d.Status.Workloads = []api.WorkloadStatus{{Key: "spread.web", State: "stalled"}}
		d.Run("", arguments...).ExpectError(t, exit.Usage, "its update has stalled")

		d.Status.Workloads = []api.WorkloadStatus{{Key: "spread.web", State: "held", Desired: desired}}
		r := d.Run("", arguments...)
		if spec := d.Held("spread.web"); r.Exit != exit.OK || spec.Image != "example.org/web:1" || spec.Replicas != 5 {
			t.Errorf("%v: %+v, and stored %s", arguments, r, workload.Summary(spec))
		}
	}
}

func TestRecreatedJobGetsNewVersion(t *testing.T) {
	const job = "job migrate { image a }"
	d := clitest.New(t)
	first := d.Held(d.Hold(job)).InstanceDigest()
	d.Run("", "delete", "migrate").Expect(t, 0, "migrate deleted\n")
	d.Run(job, "apply", "-f", "-").Expect(t, 0, "migrate created\n")
	d.Run(job, "apply", "-f", "-").Expect(t, 0, "migrate unchanged\n")
	if d.Held("job.migrate").InstanceDigest() == first {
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
		d := clitest.New(t)
		d.Status.Workloads = []api.WorkloadStatus{{Key: c.kind + ".a", State: api.WorkloadState(c.state), Good: c.good, Replicas: 1}}
		if r := d.Run(c.kind+" a { image a }", "apply", "-f", "-", "--wait", "--timeout", "1ns"); r.Exit != c.exit {
			t.Errorf("%+v: %+v", c, r)
		}
	}
}

// A Compose project often has a job, and watching the project must still end.
func TestRolloutOfAFinishedJobIsOver(t *testing.T) {
	for state, want := range map[string]int{"ended": exit.OK, "scheduled": exit.OK, "failed": exit.NeedsOperator} {
		d := clitest.New(t)
		d.Status.Workloads = []api.WorkloadStatus{{Key: "job.a", State: api.WorkloadState(state), Replicas: 1}}
		if r := d.Run("", "releases", "status", "job.a"); r.Exit != want {
			t.Errorf("%s: exit status %d, want %d: %+v", state, r.Exit, want, r)
		}
	}
}

func TestListingsFitTheTerminalAndNameHosts(t *testing.T) {
	d := clitest.New(t)
	d.Status = d.SampleStatus()
	long := "on cell 00000000000000b2: " + strings.Repeat("too long ", 30) + "END"
	w := &d.Status.Workloads[0]

	d.Status.Conflicts, w.Reason, w.Instances[1].Reason, d.Status.Alarms[0].Text = nil, long, long, long
	for command, want := range map[string]string{
		"status": "\n  on cell two: too", "status api": "api@one: ready", "ps --cell two": "END", "cells": "two",
		"releases status api": "END", "events one": "api@one: ready",
	} {
		d.Hold(clitest.API1)
		r := d.RunWith("", map[string]string{"COLUMNS": "80"}, strings.Fields(command)...)
		for line := range strings.SplitSeq(r.Output, "\n") {
			if len([]rune(line)) > 80 || !strings.Contains(r.Output, want) {
				t.Fatalf("%s: want %q within 80 columns, got\n%s%s", command, want, r.Output, r.Errors)
			}
		}
	}
}

func TestTyposGetSuggestions(t *testing.T) {
	d := clitest.New(t)
	d.Status = d.SampleStatus()
	for command, want := range map[string]string{
		"statsu": "stats or status", "aply -f x": "apply", "images prnue": "prune", "apply --wiat": "--wait", "status wbe": "web",
		"cells drain twoo": "two",
	} {
		if r := d.Run("", strings.Fields(command)...); r.Exit == 0 || !strings.Contains(r.Errors, "did you mean "+want) {
			t.Errorf("%s: %+v", command, r)
		}
	}
}

func TestRenamedServiceDoesNotShareItsVolumeWithItself(t *testing.T) {
	d := clitest.New(t)
	file := filepath.Join(t.TempDir(), "compose.yaml")
	name := func(service string) {
		text := `{name: shop, volumes: {data: {}}, services: {` + service + `: {image: a, volumes: ["data:/data"]}}}`
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	name("redis")
	d.Run("", "apply", "-f", file)

	name("cache")
	if r := d.Run("", "apply", "-f", file); r.Exit == 0 || !strings.Contains(r.Errors, "--remove-orphans") || d.Writes != 1 {
		t.Fatalf("%d writes, %+v", d.Writes, r)
	}

	r := d.Run("", "apply", "-f", file, "--remove-orphans")
	_, afterwards, _ := strings.Cut(r.Output, "shop-redis deleted")
	if !strings.Contains(afterwards, "shop-cache created") {
		t.Errorf("the old service is not deleted first: %+v", r)
	}
}

func TestApplyTiesAWorkloadToTheDependencyThatChangesWithIt(t *testing.T) {
	d := clitest.New(t)
	apply := func(app, migration string) {
		d.Run("spread app { image "+app+"; depends_on migrate completed }\njob migrate { image "+migration+" }", "apply", "-f", "-")
	}

	apply("a", "a")
	apply("b", "b")
	if d.Held("spread.app").DependsOn[0].Outdated == 0 {
		t.Error("the application would accept the previous migration")
	}

	apply("b", "b")
	apply("b", "c")
	if d.Writes != 5 {
		t.Errorf("%d writes, want none for an unchanged application", d.Writes)
	}
}

func TestRestartBeginsWithTheDependencies(t *testing.T) {
	d := clitest.New(t)
	d.Run("job migrate { image a; project shop; depends_on db healthy }\nspread db { image a; project shop }", "apply", "-f", "-")
	d.Run("", "restart", "migrate", "db").Expect(t, 0, "db restarting\nmigrate restarting\n")
	if d.Held("job.migrate").DependsOn[0].Outdated == 0 {
		t.Error("the migration would accept the database that is about to stop")
	}
}

// The tag may have moved to a version that cannot read the data, or name an image that only a colleague has pushed.
func TestRenamedServiceKeepsItsImage(t *testing.T) {
	d := clitest.New(t)
	file := filepath.Join(t.TempDir(), "compose.yaml")
	apply := func(service string, flags ...string) [32]byte {
		text := "name: shop\nservices: {" + service + ": {image: example.org/db}}"
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}

		d.Runnerd.Generation = service
		r := d.Run("", append([]string{"apply", "-f", file, "--remove-orphans"}, flags...)...)
		r.ExpectError(t, exit.OK)
		if service != "old" {
			r.ExpectError(t, exit.OK, "renamed a service, it is down")
		}
		return d.Held("spread.shop-" + service).ImageDigest
	}

	first := apply("old")
	if apply("new") != first {
		t.Error("the rename has changed the image")
	}
	if apply("newer", "--pull") == first {
		t.Error("--pull has not changed the image")
	}
}
