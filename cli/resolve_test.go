package cli

import (
	"strings"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
)

func TestResolvePrintsDiscardedValue(t *testing.T) {
	d := newFake(t)
	d.hold(web2, web5)
	seen := d.entries("spread.web").Digest
	r := d.run("", "resolve", "web", "--seen", seen, "--take", "2")
	r.expect(t, 0, "web resolved\n")
	if d.held("spread.web").Replicas != 5 {
		t.Fatal("the wrong value was chosen")
	}

	r.expectError(t, 0, "#     replicas 2")
	if strings.Contains(r.errors, "replicas 5") {
		t.Errorf("the chosen value is reported as replaced: %q", r.errors)
	}

	d.run("", "resolve", "web", "--take", "1").expectError(t, exit.Failed, "not in conflict", "apply")
}

func TestResolveFromFile(t *testing.T) {
	d := newFake(t)
	d.hold(web2, web5)
	d.run(api1, "resolve", "spread.web", "--from-file", "-").expectError(t, exit.Usage, "no block for web")
	d.run("spread web {\n image example.org/web:1\n replicas ${N}\n}\n", "resolve", "spread.web", "--from-file", "-",
		"--set", "N=3").expect(t, 0, "web resolved\n")
	if d.held("spread.web").Replicas != 3 {
		t.Fatal("the file's value was not written")
	}
}

// Covers: F55.
func TestResolveRefusesWhenAThirdValueArrived(t *testing.T) {
	third := "spread web {\n image example.org/web:1\n replicas 9\n}\n"
	d := newFake(t)
	d.hold(web2, web5)
	seen := d.entries("spread.web").Digest
	d.hold(third) // after the operator ran status
	d.run("", "resolve", "web", "--seen", seen, "--take", "1").
		expectError(t, exit.Conflict, "has changed since it was shown", "replicas=9")
	d.beforeWrite = func() { d.hold(third) } // between the command's read and write
	d.run("", "resolve", "web", "--take", "1").expectError(t, exit.Conflict, "modified concurrently")
	if d.writes != 0 {
		t.Fatal("unseen values were replaced")
	}
}

func TestResolveUsage(t *testing.T) {
	d := newFake(t)
	d.hold(web2, web5)
	d.run("", "resolve", "web").expectError(t, exit.Usage, "--take")
	d.run(web2, "resolve", "web", "--take", "1", "--from-file", "-").expectError(t, exit.Usage)
	d.run("", "resolve", "web", "--take", "0").expectError(t, exit.Usage, "values 1 to 2")
	d.run("", "resolve", "web", "--take", "3").expectError(t, exit.Usage, "values 1 to 2")
}

func TestResolveMayChooseADeletion(t *testing.T) {
	d := newFake(t)
	key := d.hold(web2)
	d.keys[key] = append(d.keys[key], d.value("00000000000000a2", nil))
	d.run("", "resolve", key, "--take", "2").expect(t, 0, "web resolved\n")
	if len(d.keys[key]) != 1 || !d.keys[key][0].Deleted {
		t.Fatal("the deletion was not chosen")
	}
}

func TestGetShowsAllValuesOfAConflict(t *testing.T) {
	d := newFake(t)
	d.hold(web2)
	r := d.run("", "get", "web")
	if r.exit != 0 || !strings.Contains(r.output, "written by cell") || !strings.Contains(r.output, "\n    replicas 2\n") {
		t.Errorf("exit %d, output %q", r.exit, r.output)
	}

	d.hold(web5)
	r = d.run("", "get", "web")
	if r.exit != exit.Conflict || !strings.Contains(r.output, "#     replicas 2") ||
		!strings.Contains(r.output, "#     replicas 5") {
		t.Errorf("exit %d, output %q", r.exit, r.output)
	}

	r = d.run("", "get", "web", "-o", "json")
	if r.exit != exit.Conflict || !strings.Contains(r.output, `"digest": "`+d.entries("spread.web").Digest) {
		t.Errorf("exit %d, output %q", r.exit, r.output)
	}

	d.run("", "get", "spread.none").expectError(t, exit.Failed, "not found")
}

// Values must be distinguishable even if their summaries are equal.
func TestConflictShowsDifferences(t *testing.T) {
	d := newFake(t)
	d.hold("spread web {\n process /b\n args 711\n}\n")
	d.hold("spread web {\n process /b\n args 723\n}\n")
	r := d.run("spread web {\n process /nowhere/b\n}\n", "apply", "-f", "-")
	if r.exit != exit.Conflict || !strings.Contains(r.errors, "args 711") || !strings.Contains(r.errors, "args 723") {
		t.Errorf("exit %d, errors %q", r.exit, r.errors)
	}
}

// The error is sanitized and truncated.
func TestInvalidKeyIsUsageError(t *testing.T) {
	d := newFake(t)
	for _, name := range []string{"A_B", "\x1b[31mred", "spread.\x1b]0;title\x07", strings.Repeat("a", 100000),
		"spread." + strings.Repeat("a", 100)} {
		for _, command := range []string{"get", "delete", "explain"} {
			r := d.run("", command, name)
			r.expectError(t, exit.Usage, "invalid key")
			if len(r.errors) > 500 || strings.Contains(r.errors, "\x1b") {
				t.Errorf("%s: %d bytes, %.100q", command, len(r.errors), r.errors)
			}
		}
	}
}

func TestRemedyIsNotRepeated(t *testing.T) {
	for _, c := range []struct {
		refusal
		want string
	}{
		{refusal{api.ErrorPermission, "join group colloid-admin"}, "colloid: web: join group colloid-admin\n"},
		{refusal{api.ErrorExists, "spread.web: wasm.web has this name"}, "colloid: web: wasm.web has this name\n"},
		{refusal{api.ErrorNoSpace, "spread.web: the cluster holds 58982 keys"},
			"colloid: web: the cluster holds 58982 keys\n"},
	} {
		d := newFake(t)
		d.refuse[api.CodeSet] = c.refusal
		pinned := strings.Replace(web2, "web:1", "web:1@sha256:"+strings.Repeat("a", 64), 1)
		if r := d.run(pinned, "apply", "-f", "-"); r.exit != exit.Failed || r.errors != c.want {
			t.Errorf("exit %d, errors %q, want %q", r.exit, r.errors, c.want)
		}
	}
}

func TestShorthandMustBeUnambiguous(t *testing.T) {
	d := newFake(t)
	d.hold(web2)
	d.run("", "get", "nothing").expectError(t, exit.Failed, "workload nothing not found")
	d.hold("stateful web {\n image example.org/db:1\n volume data /data\n}\n")
	d.run("", "get", "web").expectError(t, exit.Usage, "ambiguous", "spread.web", "stateful.web")
	if r := d.run("", "get", "stateful.web"); r.exit != 0 {
		t.Errorf("exit %d, errors %q", r.exit, r.errors)
	}
}

func TestRawValuesAreSanitized(t *testing.T) {
	d := newFake(t)
	d.keys["health.x.contact"] = []api.EntryValue{{Actor: ownActor, Sequence: 1, Value: []byte{1, 0x1b}}}
	r := d.run("", "get", "health.x.contact")
	if r.exit != 0 || !strings.HasSuffix(r.output, "\n011b\n") {
		t.Errorf("exit %d, output %q", r.exit, r.output)
	}

	d.keys["spread.bad"] = []api.EntryValue{{Actor: ownActor, Sequence: 2, Value: []byte("\xff garbage")}}
	if r := d.run("", "get", "bad"); !strings.Contains(r.output, "invalid specification") {
		t.Errorf("output %q", r.output)
	}

	d.run("spread bad {\n image a/b\n}\n", "diff", "-f", "-").
		expect(t, 0, "bad differs\n  replaces an invalid specification\n")
}
