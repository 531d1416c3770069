package cli

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
)

const (
	web2 = "spread web {\n image example.org/web:1\n replicas 2\n}\n"
	web5 = "spread web {\n image example.org/web:1\n replicas 5\n}\n"
	api1 = "spread api {\n image example.org/api:1\n}\n"
)

// Covers: F156.
func TestApplyIsIdempotent(t *testing.T) {
	d := newFake(t)
	d.run(web2+api1, "apply", "-f", "-").expect(t, 0, "web created\napi created\n")
	if d.writes != 2 {
		t.Fatalf("%d writes, want 2", d.writes)
	}

	d.run(web2+api1, "apply", "-f", "-").expect(t, 0, "web unchanged\napi unchanged\n")
	if d.writes != 2 {
		t.Fatal("an unchanged file was written again")
	}

	d.run(web5+api1, "apply", "-f", "-").expect(t, 0, "web updated\napi unchanged\n")
	if d.writes != 3 || d.held("spread.web").Replicas != 5 {
		t.Fatalf("%d writes, %d replicas", d.writes, d.held("spread.web").Replicas)
	}
}

// Covers: F156.
func TestInvalidBlockPreventsAllWrites(t *testing.T) {
	d := newFake(t)
	for name, text := range map[string]string{
		"syntax":      web2 + "spread broken {\n",
		"unknown key": web2 + "spread broken {\n image a/b\n flavour sweet\n}\n",
		"too large":   web2 + "spread broken {\n image a/b\n env A \"" + strings.Repeat("x", 2<<20) + "\"\n}\n",
		"twice":       web2 + web5,
	} {
		r := d.run(text, "apply", "-f", "-")
		if r.expectError(t, exit.Usage, "colloid: -:", "nothing was written"); r.output != "" {
			t.Errorf("%s: output %q", name, r.output)
		}
	}

	first := filepath.Join(t.TempDir(), "first")
	if err := os.WriteFile(first, []byte(web2), 0o600); err != nil {
		t.Fatal(err)
	}

	d.run(web5, "apply", "-f", first, "-f", "-").expectError(t, exit.Usage, "already defined at")
	d.run(web5, "apply", "-f", first, "-f", "/nonexistent").expectError(t, exit.Usage, "/nonexistent")
	if d.writes != 0 {
		t.Fatalf("%d writes", d.writes)
	}
}

// Covers: F55.
func TestApplyDetectsConcurrentWrite(t *testing.T) {
	d := newFake(t)
	d.hold(web2)
	d.beforeWrite = func() { // simulate a concurrent write by another operator
		d.keys["spread.web"] = nil
		d.hold("spread web {\n image example.org/web:7\n}\n")
	}

	r := d.run(web5, "apply", "-f", "-")
	r.expect(t, exit.Conflict, "web conflict\n")
	r.expectError(t, exit.Conflict, "modified concurrently", "apply again")
	if image := d.held("spread.web").Image; image != "example.org/web:7" {
		t.Fatalf("the other operator's write was lost: %s", image)
	}

	d.beforeWrite = func() { d.keys["spread.new"] = nil; d.hold("spread new {\n image x/other\n}\n") }
	d.run("spread new {\n image x/mine\n}\n", "apply", "-f", "-").expect(t, exit.Conflict, "new conflict\n")

	// Concurrent writes of the same value do not conflict.
	d.beforeWrite = func() { d.keys["spread.web"] = nil; d.hold(web5) }
	d.run(web5, "apply", "-f", "-").expect(t, 0, "web unchanged\n")
}

// Covers: SAFE-1.
func TestApplyLeavesAConflictAloneUnlessForced(t *testing.T) {
	d := newFake(t)
	d.hold(web2, web5)
	r := d.run(web2+api1, "apply", "-f", "-")
	r.expect(t, exit.Conflict, "web conflict\napi created\n")
	digest := d.entries("spread.web").Digest
	r.expectError(t, exit.Conflict, "1  replicas=2", "2  replicas=5", "colloid resolve web --seen "+digest)
	if len(d.keys["spread.web"]) != 2 {
		t.Fatal("the conflict was overwritten")
	}

	d.run(web2, "apply", "-f", "-", "--force").expect(t, 0, "web updated\n")
	if d.held("spread.web").Replicas != 2 {
		t.Fatal("--force did not write")
	}
}

func TestApplyAfterDeleteCreates(t *testing.T) {
	d := newFake(t)
	d.hold(web2)
	d.run("", "delete", "web").expect(t, 0, "web deleted\n")
	d.run(web2, "apply", "-f", "-").expect(t, 0, "web created\n")
}

// Covers: F156.
func TestDryRunAndDiffWriteNothing(t *testing.T) {
	d := newFake(t)
	d.hold(web2)
	r := d.run(web5+api1, "apply", "-f", "-", "--dry-run")
	for _, want := range []string{"web updated (dry run)", "  replicas 2 -> 5\n", "api created"} {
		if !strings.Contains(r.output, want) {
			t.Errorf("dry run %q does not contain %q", r.output, want)
		}
	}

	d.run(web2, "diff", "-f", "-").expect(t, 0, "")
	d.run(web5, "diff", "-f", "-").expect(t, 0, "web differs\n  replicas 2 -> 5\n")
	d.hold(web5)
	d.run(web5, "diff", "-f", "-").expect(t, exit.Conflict, "web is in conflict\n")
	d.run(web5, "apply", "-f", "-", "--dry-run").expectError(t, exit.Conflict, "resolve")
	if d.writes != 0 {
		t.Fatalf("%d writes", d.writes)
	}
}

func TestVariables(t *testing.T) {
	d := newFake(t)
	text := "spread web {\n image example.org/web:${TAG}\n}\n"
	d.run(text, "apply", "-f", "-", "--set", "TAG=9=x").expectError(t, exit.Usage)
	d.run(text, "apply", "-f", "-", "--set", "TAG=9").expect(t, 0, "web created\n")
	if got := d.held("spread.web").Image; got != "example.org/web:9" {
		t.Errorf("image %q", got)
	}

	d.run(text, "apply", "-f", "-").expectError(t, exit.Usage, "TAG", "--set")
	d.run(text, "apply", "-f", "-", "--set", "TAG").expectError(t, exit.Usage, "NAME=VALUE")
	d.run(text, "apply", "-f", "-", "--set", "A=1", "--set", "A=2").expectError(t, exit.Usage, "unique")
}

// Covers: F132.
func TestApplyPinsLocalBinary(t *testing.T) {
	d := newFake(t)
	program := filepath.Join(t.TempDir(), "program")
	if err := os.WriteFile(program, []byte("binary"), 0o755); err != nil {
		t.Fatal(err)
	}

	text := fmt.Sprintf("spread web {\n process %s\n}\n", program)
	r := d.run(text, "apply", "-f", "-")
	r.expect(t, 0, "web created\n")
	digest := sha256.Sum256([]byte("binary"))
	r.expectError(t, 0, fmt.Sprintf("%x", digest))
	if d.held("spread.web").ImageDigest != digest {
		t.Fatal("the digest is not that of the file")
	}

	d.run(text, "apply", "-f", "-").expect(t, 0, "web unchanged\n")

	// A binary that does not exist locally stays unpinned.
	d.run("spread other {\n process /nonexistent/program\n}\n", "apply", "-f", "-").
		expect(t, 0, "other created\n")
	if d.held("spread.other").ImageDigest != [32]byte{} {
		t.Fatal("a digest was invented")
	}
}

// Devices, pipes and empty files are rejected instead of hashed.
// Covers: F132.
func TestOnlyExecutablesArePinned(t *testing.T) {
	directory := t.TempDir()
	pipe, empty := filepath.Join(directory, "pipe"), filepath.Join(directory, "empty")
	if err := syscall.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(empty, nil, 0o755); err != nil {
		t.Fatal(err)
	}

	for _, path := range []string{pipe, empty, directory, "/dev/zero"} {
		d := newFake(t)
		r := d.run(fmt.Sprintf("spread web {\n process %s\n}\n", path), "apply", "-f", "-")
		r.expectError(t, exit.Usage, "is not an executable", "nothing was written")
	}
}

// Pinning is reported only for workloads that will be written.
// Covers: F132.
func TestPinningIsReportedOnlyOnWrite(t *testing.T) {
	d := newFake(t)
	program := filepath.Join(t.TempDir(), "program")
	if err := os.WriteFile(program, []byte("binary"), 0o755); err != nil {
		t.Fatal(err)
	}

	text := fmt.Sprintf("spread web {\n process %s\n}\n", program)
	d.run(text, "apply", "-f", "-").expect(t, 0, "web created\n")
	for _, run := range []result{d.run(text+text, "apply", "-f", "-"), d.run(text, "delete", "-f", "-")} {
		if strings.Contains(run.errors, "pinned") {
			t.Errorf("exit %d, errors %q", run.exit, run.errors)
		}
	}

	d.run("", "apply", "-f", "-").expectError(t, 0, "no workloads defined")
}

// Covers: F56.
func TestSyncingDaemonIsExplained(t *testing.T) {
	d := newFake(t)
	d.refuse[api.CodeSet] = refusal{api.ErrorBusy, "this cell is leaving"}
	d.run(web2, "apply", "-f", "-").expectError(t, exit.Failed, "colloid: web: this cell is leaving")
	d.refuse[api.CodeSet] = refusal{api.ErrorPermission, "not allowed"}
	d.run(web2, "apply", "-f", "-").expectError(t, exit.Failed, "colloid-admin")
}

func TestDelete(t *testing.T) {
	d := newFake(t)
	d.hold(web2)
	d.hold(api1)
	d.run("", "delete", "web", "nonexistent").expectError(t, exit.Failed, "nonexistent")
	d.run("", "delete", "web", "spread.nonexistent").expectError(t, exit.Failed, "nonexistent: not found")
	if d.writes != 0 {
		t.Fatal("a key was deleted although another does not exist")
	}

	d.run(web2+api1, "delete", "-f", "-").expect(t, 0, "web deleted\napi deleted\n")
	d.run(web2+api1, "delete", "-f", "-").expect(t, 0, "web absent\napi absent\n")
	d.run("", "delete").expectError(t, exit.Usage, "-f FILE")
	d.run(web2, "delete", "web", "-f", "-").expectError(t, exit.Usage)
}

// Covers: F55.
func TestDeleteDetectsConcurrentWrite(t *testing.T) {
	d := newFake(t)
	d.hold(web2)
	d.beforeWrite = func() { d.keys["spread.web"] = nil; d.hold(web5) }
	d.run("", "delete", "web").expect(t, exit.Conflict, "web conflict\n")
	if d.held("spread.web").Replicas != 5 {
		t.Fatal("the other operator's write was deleted")
	}

	d.hold(web2)
	d.run("", "delete", "web").expect(t, exit.Conflict, "web conflict\n")
	d.run("", "delete", "web", "--force").expect(t, 0, "web deleted\n")
}

// Covers: F156.
func TestExportRoundTrip(t *testing.T) {
	d := newFake(t)
	d.hold(web2)
	d.hold(api1)
	d.hold("stateful db {\n image example.org/db:1\n volume data /data\n}\n")

	r := d.run("", "cluster", "export")
	if r.exit != 0 || strings.Index(r.output, "spread api") > strings.Index(r.output, "spread web") {
		t.Fatalf("exit %d, output %q", r.exit, r.output)
	}

	d.run(r.output, "apply", "-f", "-").expect(t, 0, "api unchanged\nweb unchanged\ndb unchanged\n")

	// A conflict is exported as comments: applying the export must not resolve it.
	d.hold(web5)
	r = d.run("", "cluster", "export")
	if r.exit != exit.Conflict {
		t.Errorf("exit %d with a conflict", r.exit)
	}

	d.run(r.output, "apply", "-f", "-").expect(t, 0, "api unchanged\ndb unchanged\n")
}
