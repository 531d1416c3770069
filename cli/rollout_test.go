package cli

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// Secret values are sent only in the seal request. Changing one counts as an update.
// Covers: F83.
func TestApplySealsSecretsAndFiles(t *testing.T) {
	d := newFake(t)
	directory := t.TempDir()
	write := func(name, text string) string {
		path := filepath.Join(directory, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}

	write("password", "geheim-1\n")
	write("app.conf", "line\n")
	file := write("web.colloid", `spread web {
    image example.org/web:1
    secret PASSWORD from file password
    secret TOKEN from env TOKEN_HERE
    secret FIXED from literal geheim-3
    file /etc/app.conf from file app.conf mode=0444
}`)

	run := func(arguments ...string) result {
		return d.runWith("", map[string]string{"TOKEN_HERE": "geheim-2"}, arguments...)
	}
	r := run("apply", "-f", file)
	r.expect(t, 0, "web created\n")
	if len(d.sealed) != 1 {
		t.Fatalf("%d environments stored", len(d.sealed))
	}

	e, err := workload.DecodeEnvironment([]byte(d.sealed[0]))
	if err != nil {
		t.Fatal(err)
	}

	want := []workload.Variable{{Name: "FIXED", Value: "geheim-3"}, {Name: "PASSWORD", Value: "geheim-1"},
		{Name: "TOKEN", Value: "geheim-2"}}
	if fmt.Sprint(e.Variables) != fmt.Sprint(want) || string(e.Files[0].Content) != "line\n" || e.Files[0].Mode != 0o444 {
		t.Errorf("%+v", e)
	}
	if d.held("spread.web").EnvironmentDigest == ([32]byte{1}) {
		t.Error("the spec lacks the digest that the daemon returned")
	}

	run("apply", "-f", file).expect(t, 0, "web unchanged\n")
	run("diff", "-f", file).expect(t, 0, "")
	if len(d.sealed) != 2 {
		t.Error("apply must store an unchanged environment, to repair a lost body, and diff must not")
	}

	write("password", "geheim-4\n")
	if r := run("diff", "-f", file); !strings.Contains(r.output, "env_digest") || strings.Contains(r.output, "geheim") {
		t.Errorf("diff reports %q", r.output)
	}

	run("apply", "-f", file).expect(t, 0, "web updated\n")
	for _, value := range d.keys["spread.web"] {
		if strings.Contains(string(value.Value), "geheim") {
			t.Error("a secret is in the specification")
		}
	}

	d.keys["spread.web"][0].Sealed = []string{"secret PASSWORD"}
	if r := run("get", "web"); !strings.Contains(r.output, "# sealed: secret PASSWORD\n") {
		t.Errorf("get reports %q", r.output)
	}
}

// Covers: F83.
func TestUnreadableSourcesAreErrorsWithoutValues(t *testing.T) {
	d := newFake(t)
	for statement, wantError := range map[string]string{
		"secret A from file /nonexistent": "-:1: A: stat /nonexistent",
		"secret A from env NOT_SET":       "NOT_SET is not set",
		"file /etc/x from file /dev/zero": "regular file",
		`secret A from file ""`:           `from file has an empty name`,
		"secret A from literal geheim; file /a from literal x; file /a/b from literal y": "-:1: web: ",
		"secret A from literal " + strings.Repeat("geheim", 30000):                       "pass it as a file",
	} {
		r := d.run("spread web { image a/b; "+statement+" }", "apply", "-f", "-")
		r.expectError(t, exit.Usage, wantError, "nothing was written")
		if strings.Contains(r.errors, "geheim") {
			t.Errorf("the error shows a value: %.200s", r.errors)
		}
	}
}

// Covers: F82.
func TestVariablesThatDoNotFitAreSealed(t *testing.T) {
	d := newFake(t)
	text := "spread web {\n image a/b\n"
	for i := range 5 {
		text += fmt.Sprintf(" env V%d %s\n", i, strings.Repeat("x", 150))
	}

	d.run(text+"}\n", "apply", "-f", "-").expect(t, 0, "web created\n")
	if len(d.sealed) != 1 || len(d.held("spread.web").Environment) != 0 {
		t.Errorf("%d sealed, %d variables in the specification", len(d.sealed), len(d.held("spread.web").Environment))
	}
}

// workload sets the fake's status to a single workload.
func (d *fakeDaemon) workload(state string, change func(*api.WorkloadStatus)) {
	w := api.WorkloadStatus{Key: "spread.web", Replicas: 2, Ready: 2, State: api.WorkloadState(state), Digest: "00000000000000d2",
		Instances: []api.InstanceInfo{{Cell: ownActor, State: "ready", Digest: "00000000000000d2", Placed: true}}}
	if change != nil {
		change(&w)
	}
	d.status.Workloads = []api.WorkloadStatus{w}
}

func TestRolloutStatusExits(t *testing.T) {
	d := newFake(t)
	d.hold(web2)
	old := func(w *api.WorkloadStatus) {
		w.Instances = append(w.Instances, api.InstanceInfo{Cell: ownActor, State: "ready", Digest: "00000000000000d1"})
	}

	for _, test := range []struct {
		state  string
		change func(*api.WorkloadStatus)
		exit   int
		says   string
	}{
		{"ok", nil, exit.OK, "2 of 2 ready in version 00000000000000d2"},
		{"ok", old, exit.Failed, "old 00000000000000d1"},
		{"updating", old, exit.Failed, "updating"},
		{"held", func(w *api.WorkloadStatus) { w.Reason = "exit code 1\x1b[2J" }, exit.NeedsOperator, "held"},
		{"stalled", nil, exit.NeedsOperator, "stalled"},
		{"conflict", nil, exit.NeedsOperator, "conflict"},
	} {
		d.workload(test.state, test.change)
		r := d.run("", "releases", "status", "web")
		if r.exit != test.exit || !strings.Contains(r.output, test.says) || strings.Contains(r.output, "\x1b") {
			t.Errorf("%s: exit %d, %q, want %d, %q", test.state, r.exit, r.output, test.exit, test.says)
		}
	}

	d.workload("ok", nil) // ready for less than ten seconds
	if r := d.run("", "releases", "status", "web", "--wait", "--timeout", "50ms"); r.exit != exit.Failed {
		t.Errorf("watch: exit %d", r.exit)
	}

	d.workload("ok", func(w *api.WorkloadStatus) { w.Good = true })
	r := d.run("", "releases", "status", "web", "--wait", "-o", "json")
	var w api.WorkloadStatus
	if err := json.Unmarshal([]byte(r.output), &w); err != nil || r.exit != exit.OK || !w.Good {
		t.Errorf("exit %d, %v, %q", r.exit, err, r.output)
	}

	d.run("", "releases", "status", "other").expectError(t, exit.Failed, "workload other not found")
	d.run("", "releases", "status", "web", "--timeout", "1s").expectError(t, exit.Usage, "--wait")
}

// Applying the same file after a failure tries once more; otherwise it writes nothing.
func TestApplyRetriesAFailedUpdate(t *testing.T) {
	d := newFake(t)
	d.run(web2, "apply", "-f", "-").expect(t, 0, "web created\n")
	d.keys["rollout.web.verdict"] = []api.EntryValue{d.value(ownActor, []byte("v"))}
	d.workload("ok", nil) // the failure record is stale
	d.run(web2, "apply", "-f", "-").expect(t, 0, "web unchanged\n")
	d.workload("held", nil)
	d.run(web2, "apply", "-f", "-", "--dry-run").expect(t, 0, "web retried (dry run)\n")
	d.run(web2, "apply", "-f", "-").expect(t, 0, "web retried\n")
	if d.writes != 2 {
		t.Errorf("%d writes, want 2", d.writes)
	}
}

// Covers: F134.
func TestDrainSurvivesDaemonRestart(t *testing.T) {
	d := newFake(t)
	d.status.Cells = []api.CellInfo{{ID: ownActor, Hostname: "one", State: "alive", Drained: true}}
	d.workload("ok", func(*api.WorkloadStatus) {})
	d.restart()
	r := d.run("", "cells", "drain", "one", "--timeout", "20s")
	r.expect(t, 0, "one is empty and accepts no new workloads\n")
	if !strings.Contains(r.errors, "reconnected to the daemon") {
		t.Errorf("%q", r.errors)
	}

	d.status.Cells[0].Drained = true
	d.run("", "cells", "drain", "one", "--abandon-volumes").expect(t, 0, "one is empty and accepts no new workloads\n")
	want := fmt.Sprintf("28 %q", "\x00\x00\x00\x00\x00\x00\x00\xa1\x02")
	if joined := strings.Join(d.requests, "\n"); !strings.Contains(joined, want) {
		t.Errorf("no request %s in\n%s", want, joined)
	}
}

func TestDrainSaysThatItsHostIsDown(t *testing.T) {
	d := newFake(t)
	d.status.Cells = []api.CellInfo{{ID: ownActor, Hostname: "one", State: api.MemberDead, Drained: true}}
	if r := d.run("", "cells", "drain", "one"); r.exit != 0 || !strings.Contains(r.errors, "one is down") {
		t.Errorf("exit %d, %q", r.exit, r.errors)
	}
}

func TestDrainWaitsAndReports(t *testing.T) {
	d := newFake(t)
	cell := api.CellInfo{ID: ownActor, Hostname: "one", State: "alive", Drained: true}
	d.status.Cells = []api.CellInfo{cell}
	d.run("", "cells", "drain", "one").expect(t, 0, "one is empty and accepts no new workloads\n")
	d.run("", "cells", "uncordon", "one").expect(t, 0, "one uncordoned\n")
	d.run("", "cells", "drain", "one", "--detach").expect(t, 0, "one accepts no new workloads\n")
	d.run("", "cells", "drain", "two").expectError(t, exit.Failed, `host "two" not found`)
	d.workload("unsatisfied", func(w *api.WorkloadStatus) { w.Reason = "no cell for 1 of 2 replicas" })
	d.run("", "cells", "drain", "one", "--timeout", "10ms").expectError(t, exit.Failed, "not empty after 10ms",
		"web (ready, no cell for 1 of 2 replicas)")

	want := fmt.Sprintf("28 %q", "\x00\x00\x00\x00\x00\x00\x00\xa1\x01")
	if joined := strings.Join(d.requests, "\n"); !strings.Contains(joined, want) {
		t.Errorf("no request %s in\n%s", want, joined)
	}
	if r := d.run("", "cells"); !strings.Contains(r.output, "alive (drained)") {
		t.Errorf("cells: %q", r.output)
	}

	d.status.Conflicts = []api.ConflictInfo{{Key: "cell." + ownActor + ".drain", Digest: "1",
		Values: []api.EntryValue{{Actor: ownActor}}}}
	if r := d.run("", "status"); !strings.Contains(r.output, "colloid cells uncordon "+ownActor) ||
		strings.Contains(r.output, "colloid resolve") {
		t.Errorf("status: %q", r.output)
	}
}

// former adds a revision to the history.
func (d *fakeDaemon) former(text string) string {
	d.t.Helper()
	blocks, err := workload.Parse("test", []byte(text), workload.ParseOptions{})
	if err != nil {
		d.t.Fatal(err)
	}

	encoded, err := workload.Encode(blocks[0].Spec)
	if err != nil {
		d.t.Fatal(err)
	}

	digest := fmt.Sprintf("%016x", blocks[0].Spec.Digest())
	d.keys["rollout.web.past-"+digest] = []api.EntryValue{d.value(ownActor, encoded)}
	list := d.value(ownActor, []byte{1})
	list.Text = digest
	if before := d.keys["rollout.web.past"]; len(before) > 0 {
		list.Text += " " + before[0].Text
	}

	d.keys["rollout.web.past"] = []api.EntryValue{list}
	return digest
}

// instances returns the instance digest of the spec under key.
func (d *fakeDaemon) instances(key string) string {
	return fmt.Sprintf("%016x", d.held(key).InstanceDigest())
}
