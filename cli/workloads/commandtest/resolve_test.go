package commandtest

import (
	"strings"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

func TestResolvePrintsDiscardedValue(t *testing.T) {
	clitest.SignedAndUnsigned(t, func(t *testing.T, d *clitest.Cluster) {
		d.Hold(clitest.Web2, clitest.Web5)
		seen := d.Entries("spread.web").Digest
		r := d.Run("", "resolve", "web", "--seen", seen, "--take", "2")
		r.Expect(t, 0, "web resolved\n")
		if d.Held("spread.web").Replicas != 5 {
			t.Fatal("the wrong value was chosen")
		}

		r.ExpectError(t, 0, "\n# replicas 2\n")
		if strings.Contains(r.Errors, "replicas 5") {
			t.Errorf("the chosen value is reported as replaced: %q", r.Errors)
		}

		d.Run("", "resolve", "web", "--take", "1").ExpectError(t, exit.Failed, "not in conflict", "deploy its file")
	})
}

func TestResolveFromFile(t *testing.T) {
	d := clitest.New(t)
	d.Hold(clitest.Web2, clitest.Web5)
	d.Run(clitest.API1, "resolve", "spread.web", "--from-file", "-").ExpectError(t, exit.Usage, "no block for web")
	d.Run("spread web {\n image example.org/web:1\n replicas ${N}\n}\n", "resolve", "spread.web", "--from-file", "-",
		"--set", "N=3").Expect(t, 0, "web resolved\n")
	if d.Held("spread.web").Replicas != 3 {
		t.Fatal("the file's value was not written")
	}
}

// Covers: F55.
func TestResolveRefusesWhenAThirdValueArrived(t *testing.T) {
	third := "spread web {\n image example.org/web:1\n replicas 9\n}\n"
	clitest.SignedAndUnsigned(t, func(t *testing.T, d *clitest.Cluster) {
		d.Hold(clitest.Web2, clitest.Web5)
		seen := d.Entries("spread.web").Digest
		d.Hold(third) // after the operator ran status
		d.Run("", "resolve", "web", "--seen", seen, "--take", "1").
			ExpectError(t, exit.Conflict, "has changed since it was shown", "replicas=9")
		d.BeforeWrite = func() { d.Hold(third) } // between the command's read and write
		d.Run("", "resolve", "web", "--take", "1").ExpectError(t, exit.Conflict, "modified concurrently")
		if d.Writes != 0 {
			t.Fatal("unseen values were replaced")
		}
	})
}

func TestResolveUsage(t *testing.T) {
	d := clitest.New(t)
	d.Hold(clitest.Web2, clitest.Web5)
	d.Run("", "resolve", "web").ExpectError(t, exit.Usage, "--take")
	d.Run(clitest.Web2, "resolve", "web", "--take", "1", "--from-file", "-").ExpectError(t, exit.Usage)
	d.Run("", "resolve", "web", "--take", "0").ExpectError(t, exit.Usage, "values 1 to 2")
	d.Run("", "resolve", "web", "--take", "3").ExpectError(t, exit.Usage, "values 1 to 2")
}

func TestResolveMayChooseADeletion(t *testing.T) {
	clitest.SignedAndUnsigned(t, func(t *testing.T, d *clitest.Cluster) {
		key := d.Hold(clitest.Web2)
		d.HoldValue(key, nil)
		d.Run("", "resolve", key, "--take", "2").Expect(t, 0, "web resolved\n")
		if len(d.Entries(key).Entries) != 1 || !d.Entries(key).Entries[0].Deleted {
			t.Fatal("the deletion was not chosen")
		}
	})
}

func TestGetShowsAllValuesOfAConflict(t *testing.T) {
	d := clitest.New(t)
	d.Hold(clitest.Web2)
	r := d.Run("", "get", "web")
	if r.Exit != 0 || !strings.Contains(r.Output, "written by cell") || !strings.Contains(r.Output, "\n    replicas 2\n") {
		t.Errorf("exit %d, output %q", r.Exit, r.Output)
	}

	d.Hold(clitest.Web5)
	r = d.Run("", "get", "web")
	if r.Exit != exit.Conflict || !strings.Contains(r.Output, "#     replicas 2") ||
		!strings.Contains(r.Output, "#     replicas 5") {
		t.Errorf("exit %d, output %q", r.Exit, r.Output)
	}

	r = d.Run("", "get", "web", "-o", "json")
	if r.Exit != exit.Conflict || !strings.Contains(r.Output, `"digest": "`+d.Entries("spread.web").Digest) {
		t.Errorf("exit %d, output %q", r.Exit, r.Output)
	}

	d.Run("", "get", "spread.none").ExpectError(t, exit.Failed, "not found")
}

// Values must be distinguishable even if their summaries are equal, but arguments may be secret.
func TestConflictShowsDifferences(t *testing.T) {
	d := clitest.New(t)
	d.Hold("spread web {\n process /b\n args 711\n}\n")
	d.Hold("spread web {\n process /b\n args 723\n}\n")
	r := d.Run("spread web {\n process /nowhere/b\n}\n", "apply", "-f", "-")
	if r.Exit != exit.Conflict || !strings.Contains(r.Errors, "/b, args  (") || !strings.Contains(r.Errors, "`colloid get web`") {
		t.Errorf("exit %d, errors %q", r.Exit, r.Errors)
	}
}

// The error is sanitized and truncated.
func TestInvalidKeyIsUsageError(t *testing.T) {
	d := clitest.New(t)
	for _, name := range []string{"A_B", "\x1b[31mred", "spread.\x1b]0;title\x07", strings.Repeat("a", 100000),
		"spread." + strings.Repeat("a", 100)} {
		for _, command := range []string{"get", "delete", "explain"} {
			r := d.Run("", command, name)
			r.ExpectError(t, exit.Usage, "invalid key")
			if len(r.Errors) > 500 || strings.Contains(r.Errors, "\x1b") {
				t.Errorf("%s: %d bytes, %.100q", command, len(r.Errors), r.Errors)
			}
		}
	}
}

func TestRemedyIsNotRepeated(t *testing.T) {
	for _, c := range []struct {
		refusal error
		want    string
	}{
		{clitest.Refusal(api.ErrorPermission, "join group colloid-admin"), "colloid: web: join group colloid-admin\n"},
		{clitest.Refusal(api.ErrorExists, "spread.web: wasm.web has this name"), "colloid: web: wasm.web has this name\n"},
		{clitest.Refusal(api.ErrorNoSpace, "spread.web: the cluster holds 58982 keys"),
			"colloid: web: the cluster holds 58982 keys\n"},
	} {
		d := clitest.New(t)
		d.Refuse[api.CodeSignedWrite] = c.refusal
		pinned := strings.Replace(clitest.Web2, "web:1", "web:1@sha256:"+strings.Repeat("a", 64), 1)
		if r := d.Run(pinned, "apply", "-f", "-"); r.Exit != exit.Failed || r.Errors != c.want {
			t.Errorf("exit %d, errors %q, want %q", r.Exit, r.Errors, c.want)
		}
	}
}

func TestShorthandMustBeUnambiguous(t *testing.T) {
	d := clitest.New(t)
	d.Hold(clitest.Web2)
	d.Run("", "get", "nothing").ExpectError(t, exit.Failed, "workload nothing not found")
	d.Hold("stateful web {\n image example.org/db:1\n volume data /data\n}\n")
	d.Run("", "get", "web").ExpectError(t, exit.Usage, "ambiguous", "spread.web", "stateful.web")
	if r := d.Run("", "get", "stateful.web"); r.Exit != 0 {
		t.Errorf("exit %d, errors %q", r.Exit, r.Errors)
	}
}

func TestRawValuesAreSanitized(t *testing.T) {
	d := clitest.New(t)
	d.Set("health.x.contact", []byte{1, 0x1b})
	r := d.Run("", "get", "health.x.contact")
	if r.Exit != 0 || !strings.HasSuffix(r.Output, "\n011b\n") {
		t.Errorf("exit %d, output %q", r.Exit, r.Output)
	}

	d.Set("spread.bad", []byte("\xff garbage"))
	if r := d.Run("", "get", "bad"); !strings.Contains(r.Output, "invalid specification") {
		t.Errorf("output %q", r.Output)
	}

	d.Run("spread bad {\n image a/b\n}\n", "apply", "--dry-run", "-f", "-").
		Expect(t, 0, "bad updated (dry run)\n  replaces an invalid specification\n")
}
