package wasm

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
)

// This builds the examples with the documented commands and invokes them.
func TestDocumentedCommandsMakeModules(t *testing.T) {
	testenv.Full(t)
	root := filepath.Join("..", "..")
	page, err := os.ReadFile(filepath.Join(root, "docs", "reference", "wasm.md"))
	if err != nil {
		t.Fatal(err)
	}

	made := 0
	for line := range strings.Lines(string(page)) {
		command := strings.TrimSpace(line)
		text, program := strings.HasPrefix(command, "wat2wasm "), strings.HasPrefix(command, "GOOS=wasip1 ")
		if !text && !program {
			continue
		}
		if _, err := exec.LookPath("wat2wasm"); text && err != nil {
			t.Log("wat2wasm (package wabt) is not installed")
			continue
		}

		module := filepath.Join(t.TempDir(), "hello.wasm")
		if !strings.Contains(command, "-o hello.wasm") {
			t.Fatalf("%q does not make hello.wasm", command)
		}

		shell := exec.Command("sh", "-c", strings.Replace(command, "-o hello.wasm", "-o "+module, 1))
		shell.Dir = root
		if out, err := shell.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", command, err, out)
		}

		binary, err := os.ReadFile(module)
		if err != nil {
			t.Fatal(err)
		}

		w := testWorker(t, binary, func(s *Settings) { s.MemoryPages = 1024 })
		instance, err := w.instantiate(context.Background(), [32]byte{})
		if err != nil {
			t.Fatal(err)
		}

		w.instance = instance
		result := call(w, "colloid_invoke", "world")
		if result.Errno != 0 || text && string(result.Output) != "world" || program && result.Status == 0 &&
			!strings.HasPrefix(string(result.Output), "hello world") {
			t.Fatalf("%s: %+v %s", command, result, result.Output)
		}

		made++
	}

	if made == 0 {
		t.Fatal("docs/reference/wasm.md has no command that makes a module")
	}
}

func TestAllHostFunctionsAreDocumented(t *testing.T) {
	page, err := os.ReadFile("../../docs/reference/wasm.md")
	if err != nil {
		t.Fatal(err)
	}

	var listed []string
	for line := range strings.Lines(string(page)) {
		if name, found := strings.CutPrefix(line, "| `colloid_"); found && strings.Contains(name, ") -> i") {
			name, _, _ = strings.Cut(name, "(")
			listed = append(listed, "colloid_"+name)
		}
	}

	want := slices.Clone(hostNames)
	slices.Sort(want)
	slices.Sort(listed)
	if !slices.Equal(listed, want) {
		t.Errorf("documented: %q, implemented: %q", listed, want)
	}
}
