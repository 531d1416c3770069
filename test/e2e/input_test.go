package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

// refused checks for an exit status, a single message containing words, and no output. It ignores apply's informational
// lines.
func refused(t *testing.T, what string, result cluster.Result, err error, exit int, words ...string) {
	t.Helper()
	var reasons []string
	for line := range strings.Lines(result.Errors) {
		if line != "colloid: nothing was written\n" && !strings.Contains(line, ": pinned to the local binary") {
			reasons = append(reasons, strings.TrimSuffix(line, "\n"))
		}
	}

	text := strings.ReplaceAll(strings.Join(reasons, "\n"), "\n  ", " ") // the remedy belongs to its message
	if err != nil || result.Exit != exit || result.Output != "" || text == "" || strings.Contains(text, "\n") {
		t.Errorf("%s: exit %d, want %d; %v\n%s%s", what, result.Exit, exit, err, result.Output, result.Errors)
		return
	}

	for _, word := range words {
		if !strings.Contains(text, word) {
			t.Errorf("%s: %q does not contain %q", what, text, word)
		}
	}

	t.Logf("%-24s %s", what, text)
}

// A valid block before the invalid one is not written either.
// Covers: F156.
func TestWrongInputChangesNothing(t *testing.T) {
	t.Parallel()
	f := start(t, 1)
	cell := f.Cells[0]
	good := fmt.Sprintf("spread good {\n\tprocess %s\n\tport %d\n}\n", f.Program("hello"), f.port)

	block := func(line string) string {
		return fmt.Sprintf("%sspread bad {\n\tprocess %s\n\t%s\n}\n", good, f.Program("hello"), line)
	}
	for _, test := range []struct {
		name, text string
		exit       int
		words      []string
	}{
		{"unknown key", block("replicaz 3"), 2, []string{":7:", "replicaz", "replicas"}},
		{"bad unit", block("mem 64XB"), 2, []string{":7:", "64XB"}},
		{"port twice", block("port 9000\n\tport 9000"), 2, []string{"9000"}},
		{"oversized specification", block("args" + strings.Repeat(" "+strings.Repeat("x", 30000), 3)), 2, []string{"bytes"}},
		{"unclosed block", good + "spread bad {\n", 2, nil},
	} {
		path := filepath.Join(t.TempDir(), "bad.colloid")
		if err := os.WriteFile(path, []byte(test.text), 0o600); err != nil {
			t.Fatal(err)
		}
		result, err := cell.Run(t.Context(), "apply", "-f", path)
		refused(t, test.name, result, err, test.exit, test.words...)
	}

	result, err := cell.Run(t.Context(), "apply", "-f", "/nonexistent/file.colloid")
	refused(t, "missing file", result, err, 2, "/nonexistent/file.colloid")
	result, err = cell.Run(t.Context(), "apply", "-f", t.TempDir())
	refused(t, "directory", result, err, 2, "directory")
	if out := f.run(cell, 0, "cluster", "export"); strings.Contains(out, "spread") {
		t.Errorf("half applied: %s", out)
	}
	if err := cell.Kill(); err != nil {
		t.Fatal(err)
	}

	result, err = cell.Run(t.Context(), "apply", "-f", f.config(1, ""))
	refused(t, "daemon down", result, err, 4, "daemon")
	result, err = cell.Run(t.Context(), "status")
	refused(t, "status, daemon down", result, err, 4, "daemon")
}

// Each workload kind is placed or gets a reason why it cannot run.
// Covers: F72, F81.
func TestEveryKindIsPlannedAndExplained(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := start(t, 1)
	cell := f.Cells[0]
	const digest = "sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"

	f.run(cell, 0, "apply", "-f", f.file(`spread nginx {
    image docker.io/nginx@`+digest+`
    replicas 3
    port 80:8080
    port 443:8443
    cpu 500m
    mem 256mb
}
stateful redis {
    image docker.io/redis@`+digest+`
    replicas 1
    port 6379:6379
    volume data /data
    cpu 1000m
    mem 1024mb
}
wasm transformer {
    module https://wasm.example.com/transform.wasm
    sha256 `+digest[7:]+`
    replicas 5
    capabilities kv_read,metrics
    deterministic true
}
spread huge {
    process `+f.Program("hello")+`
    mem 900gb
}
`))

	for name, words := range map[string][]string{
		"spread.nginx":     {"port 80 is below port_min"},
		"stateful.redis":   {"docker.io"},
		"wasm.transformer": {"module"},
		"spread.huge":      {"memory"},
	} {
		f.wait("the reason of "+name, func(ctx context.Context) error {
			text, err := cell.Command(ctx, "explain", name)
			if err != nil {
				return err
			}

			for _, word := range words {
				if !strings.Contains(text, word) {
					return fmt.Errorf("explain does not contain %q:\n%s", word, text)
				}
			}

			return nil
		})

		t.Log(f.run(cell, 0, "explain", name))
	}
}

// Root and group colloid-admin can write, group colloid can read, and others cannot connect.
// Covers: F135.
func TestThreeUsersAtTheSocket(t *testing.T) {
	testenv.Full(t)
	testenv.Needs(t, testenv.Containers)
	t.Parallel()
	const readers, writers, user = 61001, 61002, 61000
	groups := filepath.Join(t.TempDir(), "group")
	text := fmt.Sprintf("root:x:0:\ncolloid:x:%d:\ncolloid-admin:x:%d:\n", readers, writers)
	if err := os.WriteFile(groups, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}

	f := startWith(t, cluster.Options{Cells: 1, GroupFile: groups})
	cell := f.Cells[0]
	file := f.config(1, "")
	shared := filepath.Join(f.Directory, "hello.colloid") // world-readable

	content, err := os.ReadFile(file)
	if err == nil {
		err = os.WriteFile(shared, content, 0o644)
	}
	if err != nil {
		t.Fatal(err)
	}

	// The groups decide even for a user who has an operator's key.
	if err := os.Chown(filepath.Join(f.Directory, "operator.key"), user, user); err != nil {
		t.Fatal(err)
	}

	as := func(group ...uint32) func(arguments ...string) (cluster.Result, error) {
		return func(arguments ...string) (cluster.Result, error) {
			return cell.RunAs(t.Context(), syscall.Credential{Uid: user, Gid: user, Groups: group}, arguments...)
		}
	}

	nobody, reader, writer := as(), as(readers), as(readers, writers)
	result, err := nobody("status")
	refused(t, "unauthorized read", result, err, 1, "permission denied", "group colloid")
	result, err = nobody("apply", "-f", shared)
	refused(t, "unauthorized write", result, err, 1, "permission denied", "group colloid")
	if result, err = reader("status"); err != nil || result.Exit != 0 {
		t.Errorf("a reader reads: exit %d, %v %s", result.Exit, err, result.Errors)
	}

	for _, arguments := range [][]string{{"apply", "-f", shared}, {"cluster", "lock"}, {"connect", "10.0.0.1"}, {"cells", "leave"}} {
		result, err = reader(arguments...)
		refused(t, "a reader: "+arguments[0], result, err, 1, "colloid-admin")
	}

	if out := f.run(cell, 0, "cluster", "export"); strings.Contains(out, "spread") {
		t.Errorf("a reader wrote: %s", out)
	}
	if result, err = writer("apply", "-f", shared); err != nil || result.Exit != 0 {
		t.Errorf("a writer writes: exit %d, %v %s", result.Exit, err, result.Errors)
	}

	f.run(cell, 0, "delete", "hello") // root
}

// A cell with workloads joins another cluster only with --merge, which surfaces conflicts (SAFE-4).
// Covers: F7.
func TestOtherClustersAddressIsRefused(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := startWith(t, cluster.Options{Cells: 2, Apart: true})
	left, right := f.Cells[0], f.Cells[1]
	f.run(left, 0, "apply", "-f", f.config(1, "priority 1"))
	f.run(right, 0, "apply", "-f", f.config(1, "priority 2"))
	address := left.Endpoint()
	result, err := right.Run(t.Context(), "connect", address)
	refused(t, "another cluster", result, err, 1, "--merge", key)

	for _, cell := range f.Cells {
		status, err := cell.Status(t.Context())
		if err != nil || len(status.Cells) != 1 || len(status.Conflicts) != 0 {
			t.Fatalf("%s after the refusal: %d cells, %d conflicts, %v", cell.Name, len(status.Cells), len(status.Conflicts), err)
		}
	}

	f.run(right, 0, "connect", address, "--merge")
	for _, cell := range f.Cells {
		f.wait("CONFLICT on "+cell.Name, func(ctx context.Context) error {
			result, err := cell.Run(ctx, "status")
			if err == nil && (result.Exit != 3 || !strings.Contains(result.Output, "CONFLICT on "+key)) {
				err = fmt.Errorf("exit %d", result.Exit)
			}
			return err
		})
	}
}
