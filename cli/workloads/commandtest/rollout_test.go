package commandtest

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

// Secret values are sent only in the seal request. Changing one counts as an update.
// Covers: F83.
func TestApplySealsSecretsAndFiles(t *testing.T) {
	d := clitest.New(t)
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

	run := func(arguments ...string) clitest.Result {
		return d.RunWith("", map[string]string{"TOKEN_HERE": "geheim-2"}, arguments...)
	}
	r := run("apply", "-f", file)
	r.Expect(t, 0, "web created\n")
	if len(d.Sealed) != 1 {
		t.Fatalf("%d environments stored", len(d.Sealed))
	}

	e, err := workload.DecodeEnvironment([]byte(d.Sealed[0]))
	if err != nil {
		t.Fatal(err)
	}

	want := []workload.Variable{{Name: "FIXED", Value: "geheim-3"}, {Name: "PASSWORD", Value: "geheim-1"},
		{Name: "TOKEN", Value: "geheim-2"}}
	if !slices.Equal(e.Variables, want) || string(e.Files[0].Content) != "line\n" || e.Files[0].Mode != 0o444 {
		t.Errorf("%+v", e)
	}
	if d.Held("spread.web").EnvironmentDigest == ([32]byte{1}) {
		t.Error("the spec lacks the digest that the daemon returned")
	}

	run("apply", "-f", file).Expect(t, 0, "web unchanged\n")
	run("apply", "--dry-run", "-f", file).Expect(t, 0, "web unchanged (dry run)\n")
	if len(d.Sealed) != 2 {
		t.Error("apply must store an unchanged environment, to repair a lost body, and a dry run must not")
	}

	write("password", "geheim-4\n")
	if r := run("apply", "--dry-run", "-f", file); !strings.Contains(r.Output, "secrets, files or long settings changed") || strings.Contains(r.Output, "geheim") {
		t.Errorf("the dry run reports %q", r.Output)
	}

	run("apply", "-f", file).Expect(t, 0, "web updated\n")
	for _, value := range d.Entries("spread.web").Entries {
		if strings.Contains(string(value.Value), "geheim") {
			t.Error("a secret is in the specification")
		}
	}

	if r := run("get", "web"); !strings.Contains(r.Output, "# sealed: secret PASSWORD\n") {
		t.Errorf("get reports %q", r.Output)
	}
}

// Covers: F83.
func TestUnreadableSourcesAreErrorsWithoutValues(t *testing.T) {
	d := clitest.New(t)
	for statement, wantError := range map[string]string{
		"secret A from file /nonexistent": "-:1: A: stat /nonexistent",
		"secret A from env NOT_SET":       "NOT_SET is not set",
		"file /etc/x from file /dev/zero": "regular file",
		`secret A from file ""`:           `from file has an empty name`,
		"secret A from literal geheim; file /a from literal x; file /a/b from literal y": "-:1: web: ",
		"secret A from literal " + strings.Repeat("geheim", 30000):                       "pass it as a file",
	} {
		r := d.Run("spread web { image a/b; "+statement+" }", "apply", "-f", "-")
		r.ExpectError(t, exit.Usage, wantError, "nothing was written")
		if strings.Contains(r.Errors, "geheim") {
			t.Errorf("the error shows a value: %.200s", r.Errors)
		}
	}
}

// Covers: F82.
func TestVariablesThatDoNotFitAreSealed(t *testing.T) {
	d := clitest.New(t)
	text := "spread web {\n image a/b\n"
	for i := range 5 {
		text += fmt.Sprintf(" env V%d %s\n", i, strings.Repeat("x", 150))
	}

	d.Run(text+"}\n", "apply", "-f", "-").Expect(t, 0, "web created\n")
	if len(d.Sealed) != 1 || len(d.Held("spread.web").Environment) != 0 {
		t.Errorf("%d sealed, %d variables in the specification", len(d.Sealed), len(d.Held("spread.web").Environment))
	}
}

func TestRolloutStatusExits(t *testing.T) {
	d := clitest.New(t)
	d.Hold(clitest.Web2)
	old := func(w *api.WorkloadStatus) {
		w.Instances = append(w.Instances, api.InstanceInfo{Cell: clitest.LocalCell, State: "ready", Digest: "00000000000000d1"})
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
		d.ReportWeb(test.state, test.change)
		r := d.Run("", "releases", "status", "web")
		if r.Exit != test.exit || !strings.Contains(r.Output, test.says) || strings.Contains(r.Output, "\x1b") {
			t.Errorf("%s: exit %d, %q, want %d, %q", test.state, r.Exit, r.Output, test.exit, test.says)
		}
	}

	d.ReportWeb("ok", nil) // ready for less than ten seconds
	if r := d.Run("", "releases", "status", "web", "--wait", "--timeout", "50ms"); r.Exit != exit.Failed {
		t.Errorf("watch: exit %d", r.Exit)
	}

	d.ReportWeb("ok", func(w *api.WorkloadStatus) { w.Good = true })
	r := d.Run("", "releases", "status", "web", "--wait", "-o", "json")
	var w api.WorkloadStatus
	if err := json.Unmarshal([]byte(r.Output), &w); err != nil || r.Exit != exit.OK || !w.Good {
		t.Errorf("exit %d, %v, %q", r.Exit, err, r.Output)
	}

	d.Run("", "releases", "status", "other").ExpectError(t, exit.Failed, "workload other not found")
	d.Run("", "releases", "status", "web", "--timeout", "1s").ExpectError(t, exit.Usage, "--wait")
}

// Applying the same file after a failure tries once more; otherwise it writes nothing.
func TestApplyRetriesAFailedUpdate(t *testing.T) {
	d := clitest.New(t)
	d.Run(clitest.Web2, "apply", "-f", "-").Expect(t, 0, "web created\n")
	d.Set("rollout.web.verdict", []byte("v"))
	d.ReportWeb("ok", nil) // the failure record is stale
	d.Run(clitest.Web2, "apply", "-f", "-").Expect(t, 0, "web unchanged\n")
	d.ReportWeb("held", nil)
	d.Run(clitest.Web2, "apply", "-f", "-", "--dry-run").Expect(t, 0, "web retried (dry run)\n")
	d.Run(clitest.Web2, "apply", "-f", "-").Expect(t, 0, "web retried\n")
	if d.Writes != 2 {
		t.Errorf("%d writes, want 2", d.Writes)
	}
}

func TestApplyRunsAFailedJobAgain(t *testing.T) {
	d := clitest.New(t)
	const text = "job migrate { image a/b:1 }"
	d.Run(text, "apply", "-f", "-").ExpectError(t, exit.OK)

	for state, result := range map[api.WorkloadState]string{api.WorkloadFailed: "retried", api.WorkloadEnded: "unchanged"} {
		d.Status.Workloads = []api.WorkloadStatus{{Key: "job.migrate", State: state, Replicas: 1}}
		before := d.Held("job.migrate").InstanceDigest()
		d.Run(text, "apply", "-f", "-").Expect(t, exit.OK, "migrate "+result+"\n")

		runsAgain := d.Held("job.migrate").InstanceDigest() != before
		if runsAgain != (state == api.WorkloadFailed) {
			t.Errorf("a job that has %s runs again: %v", state, runsAgain)
		}
	}
}
