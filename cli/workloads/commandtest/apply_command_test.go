package commandtest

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
	"colloid.net/test/clitest"
)

// Covers: F156.
func TestApplyIsIdempotent(t *testing.T) {
	clitest.SignedAndUnsigned(t, func(t *testing.T, d *clitest.Cluster) {
		d.Run(clitest.Web2+clitest.API1, "apply", "-f", "-").Expect(t, 0, "web created\napi created\n")
		if d.Writes != 2 {
			t.Fatalf("%d writes, want 2", d.Writes)
		}

		d.Run(clitest.Web2+clitest.API1, "apply", "-f", "-").Expect(t, 0, "web unchanged\napi unchanged\n")
		if d.Writes != 2 {
			t.Fatal("an unchanged file was written again")
		}

		d.Run(clitest.Web5+clitest.API1, "apply", "-f", "-").Expect(t, 0, "web updated\napi unchanged\n")
		if d.Writes != 3 || d.Held("spread.web").Replicas != 5 {
			t.Fatalf("%d writes, %d replicas", d.Writes, d.Held("spread.web").Replicas)
		}
	})
}

// Covers: F156.
func TestInvalidBlockPreventsAllWrites(t *testing.T) {
	d := clitest.New(t)
	for name, text := range map[string]string{
		"syntax":      clitest.Web2 + "spread broken {\n",
		"unknown key": clitest.Web2 + "spread broken {\n image a/b\n flavour sweet\n}\n",
		"too large":   clitest.Web2 + "spread broken {\n image a/b\n env A \"" + strings.Repeat("x", 2<<20) + "\"\n}\n",
		"twice":       clitest.Web2 + clitest.Web5,
	} {
		r := d.Run(text, "apply", "-f", "-")
		if r.ExpectError(t, exit.Usage, "colloid: -:", "nothing was written"); r.Output != "" {
			t.Errorf("%s: output %q", name, r.Output)
		}
	}

	first := filepath.Join(t.TempDir(), "first")
	if err := os.WriteFile(first, []byte(clitest.Web2), 0o600); err != nil {
		t.Fatal(err)
	}

	d.Run(clitest.Web5, "apply", "-f", first, "-f", "-").ExpectError(t, exit.Usage, "already defined at")
	d.Run(clitest.Web5, "apply", "-f", first, "-f", "/nonexistent").ExpectError(t, exit.Usage, "/nonexistent")
	if d.Writes != 0 {
		t.Fatalf("%d writes", d.Writes)
	}
}

// Covers: F55.
func TestApplyDetectsConcurrentWrite(t *testing.T) {
	clitest.SignedAndUnsigned(t, func(t *testing.T, d *clitest.Cluster) {
		d.Hold(clitest.Web2)
		d.BeforeWrite = func() { // simulate a concurrent write by another operator
			d.Drop("spread.web")
			d.Hold("spread web {\n image example.org/web:7\n}\n")
		}

		r := d.Run(clitest.Web5, "apply", "-f", "-")
		r.Expect(t, exit.Conflict, "web conflict\n")
		r.ExpectError(t, exit.Conflict, "modified concurrently", "apply again")
		if image := d.Held("spread.web").Image; image != "example.org/web:7" {
			t.Fatalf("the other operator's write was lost: %s", image)
		}

		d.BeforeWrite = func() { d.Drop("spread.new"); d.Hold("spread new {\n image x/other\n}\n") }
		d.Run("spread new {\n image x/mine\n}\n", "apply", "-f", "-").Expect(t, exit.Conflict, "new conflict\n")

		// Concurrent writes of the same value do not conflict.
		d.BeforeWrite = func() { d.Drop("spread.web"); d.Hold(clitest.Web5) }
		d.Run(clitest.Web5, "apply", "-f", "-").Expect(t, 0, "web unchanged\n")
	})
}

// Covers: SAFE-1.
func TestApplyLeavesAConflictAloneUnlessForced(t *testing.T) {
	clitest.SignedAndUnsigned(t, func(t *testing.T, d *clitest.Cluster) {
		d.Hold(clitest.Web2, clitest.Web5)
		r := d.Run(clitest.Web2+clitest.API1, "apply", "-f", "-")
		r.Expect(t, exit.Conflict, "web conflict\napi created\n")
		digest := d.Entries("spread.web").Digest
		r.ExpectError(t, exit.Conflict, "1  replicas=2", "2  replicas=5", "colloid resolve web --seen "+digest)
		if len(d.Entries("spread.web").Entries) != 2 {
			t.Fatal("the conflict was overwritten")
		}

		d.Run(clitest.Web2, "apply", "-f", "-", "--force").Expect(t, 0, "web updated\n")
		if d.Held("spread.web").Replicas != 2 {
			t.Fatal("--force did not write")
		}
	})
}

func TestApplyAfterDeleteCreates(t *testing.T) {
	clitest.SignedAndUnsigned(t, func(t *testing.T, d *clitest.Cluster) {
		d.Hold(clitest.Web2)
		d.Run("", "delete", "web").Expect(t, 0, "web deleted\n")
		d.Run(clitest.Web2, "apply", "-f", "-").Expect(t, 0, "web created\n")
	})
}

// Covers: F156.
func TestDryRunWritesNothing(t *testing.T) {
	d := clitest.New(t)
	d.Hold(clitest.Web2)
	r := d.Run(clitest.Web5+clitest.API1, "apply", "-f", "-", "--dry-run")
	for _, want := range []string{"web updated (dry run)", "  replicas 2 -> 5\n", "api created"} {
		if !strings.Contains(r.Output, want) {
			t.Errorf("dry run %q does not contain %q", r.Output, want)
		}
	}

	d.Hold(clitest.Web5)
	d.Run(clitest.Web5, "apply", "-f", "-", "--dry-run").ExpectError(t, exit.Conflict, "resolve")
	if d.Writes != 0 {
		t.Fatalf("%d writes", d.Writes)
	}
}

func TestVariables(t *testing.T) {
	d := clitest.New(t)
	text := "spread web {\n image example.org/web:${TAG}\n}\n"
	d.Run(text, "apply", "-f", "-", "--set", "TAG=9=x").ExpectError(t, exit.Usage)
	d.Run(text, "apply", "-f", "-", "--set", "TAG=9").Expect(t, 0, "web created\n")
	if got := d.Held("spread.web").Image; got != "example.org/web:9" {
		t.Errorf("image %q", got)
	}

	d.Run(text, "apply", "-f", "-").ExpectError(t, exit.Usage, "TAG", "--set")
	d.Run(text, "apply", "-f", "-", "--set", "TAG").ExpectError(t, exit.Usage, "NAME=VALUE")
	d.Run(text, "apply", "-f", "-", "--set", "A=1", "--set", "A=2").ExpectError(t, exit.Usage, "unique")
}

// Covers: F132.
func TestApplyPinsLocalBinary(t *testing.T) {
	d := clitest.New(t)
	program := filepath.Join(t.TempDir(), "program")
	if err := os.WriteFile(program, []byte("binary"), 0o755); err != nil {
		t.Fatal(err)
	}

	text := fmt.Sprintf("spread web {\n process %s\n}\n", program)
	r := d.Run(text, "apply", "-f", "-")
	r.Expect(t, 0, "web created\n")
	digest := sha256.Sum256([]byte("binary"))
	r.ExpectError(t, 0, fmt.Sprintf("%x", digest))
	if d.Held("spread.web").ImageDigest != digest {
		t.Fatal("the digest is not that of the file")
	}

	d.Run(text, "apply", "-f", "-").Expect(t, 0, "web unchanged\n")

	// A binary that does not exist locally stays unpinned.
	d.Run("spread other {\n process /nonexistent/program\n}\n", "apply", "-f", "-").
		Expect(t, 0, "other created\n")
	if d.Held("spread.other").ImageDigest != [32]byte{} {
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
		d := clitest.New(t)
		r := d.Run(fmt.Sprintf("spread web {\n process %s\n}\n", path), "apply", "-f", "-")
		r.ExpectError(t, exit.Usage, "is not an executable", "nothing was written")
	}
}

// Pinning is reported only for workloads that will be written.
// Covers: F132.
func TestPinningIsReportedOnlyOnWrite(t *testing.T) {
	d := clitest.New(t)
	program := filepath.Join(t.TempDir(), "program")
	if err := os.WriteFile(program, []byte("binary"), 0o755); err != nil {
		t.Fatal(err)
	}

	text := fmt.Sprintf("spread web {\n process %s\n}\n", program)
	d.Run(text, "apply", "-f", "-").Expect(t, 0, "web created\n")
	for _, run := range []clitest.Result{d.Run(text+text, "apply", "-f", "-"), d.Run(text, "delete", "-f", "-")} {
		if strings.Contains(run.Errors, "pinned") {
			t.Errorf("exit %d, errors %q", run.Exit, run.Errors)
		}
	}

	d.Run("", "apply", "-f", "-").ExpectError(t, 0, "no workloads defined")
}

// Covers: F56.
func TestSyncingDaemonIsExplained(t *testing.T) {
	d := clitest.New(t)
	d.Refuse[api.CodeSignedWrite] = clitest.Refusal(api.ErrorBusy, "this cell is leaving")
	d.Run(clitest.Web2, "apply", "-f", "-").ExpectError(t, exit.Failed, "colloid: web: this cell is leaving")
	d.Refuse[api.CodeSignedWrite] = clitest.Refusal(api.ErrorPermission, "not allowed")
	d.Run(clitest.Web2, "apply", "-f", "-").ExpectError(t, exit.Failed, "colloid-admin")
}

func TestDelete(t *testing.T) {
	d := clitest.New(t)
	d.Hold(clitest.Web2)
	d.Hold(clitest.API1)
	d.Run("", "delete", "web", "nonexistent").ExpectError(t, exit.Failed, "nonexistent")
	d.Run("", "delete", "web", "spread.nonexistent").ExpectError(t, exit.Failed, "nonexistent: not found")
	if d.Writes != 0 {
		t.Fatal("a key was deleted although another does not exist")
	}

	d.Run(clitest.Web2+clitest.API1, "delete", "-f", "-").Expect(t, 0, "web deleted\napi deleted\n")
	d.Run(clitest.Web2+clitest.API1, "delete", "-f", "-").Expect(t, 0, "web absent\napi absent\n")
	d.Run("", "delete").ExpectError(t, exit.Usage, "-f FILE")
	d.Run(clitest.Web2, "delete", "web", "-f", "-").ExpectError(t, exit.Usage)
}

// Covers: F55.
func TestDeleteDetectsConcurrentWrite(t *testing.T) {
	clitest.SignedAndUnsigned(t, func(t *testing.T, d *clitest.Cluster) {
		d.Hold(clitest.Web2)
		d.BeforeWrite = func() { d.Drop("spread.web"); d.Hold(clitest.Web5) }
		d.Run("", "delete", "web").Expect(t, exit.Conflict, "web conflict\n")
		if d.Held("spread.web").Replicas != 5 {
			t.Fatal("the other operator's write was deleted")
		}

		d.Hold(clitest.Web2)
		d.Run("", "delete", "web").Expect(t, exit.Conflict, "web conflict\n")
		d.Run("", "delete", "web", "--force").Expect(t, 0, "web deleted\n")
	})
}

// Covers: F156.
func TestExportRoundTrip(t *testing.T) {
	d := clitest.New(t)
	d.Hold(clitest.Web2)
	d.Hold(clitest.API1)
	d.Hold("stateful db {\n image example.org/db:1\n volume data /data\n}\n")

	r := d.Run("", "cluster", "export")
	if r.Exit != 0 || strings.Index(r.Output, "spread api") > strings.Index(r.Output, "spread web") {
		t.Fatalf("exit %d, output %q", r.Exit, r.Output)
	}

	d.Run(r.Output, "apply", "-f", "-").Expect(t, 0, "api unchanged\nweb unchanged\ndb unchanged\n")

	// A conflict is exported as comments: applying the export must not resolve it.
	d.Hold(clitest.Web5)
	r = d.Run("", "cluster", "export")
	if r.Exit != exit.Conflict {
		t.Errorf("exit %d with a conflict", r.Exit)
	}

	d.Run(r.Output, "apply", "-f", "-").Expect(t, 0, "api unchanged\ndb unchanged\n")
}
