package workload

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// Covers: F156.
func TestExamples(t *testing.T) {
	files, err := filepath.Glob("../../examples/*.colloid")
	if err != nil || len(files) < 4 {
		t.Fatalf("found %d examples, %v", len(files), err)
	}

	kinds := make(map[Kind]bool)
	for _, file := range files {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}

		variables := map[string]string{"BINARY": "/usr/local/bin/hello", "PORT": "8080",
			"IMAGE": "docker.io/library/busybox:1.36", "FILE": "/usr/local/lib/hello.wasm", "SHA256": strings.Repeat("ab", 32)}
		blocks, err := Parse(file, source, ParseOptions{Variables: variables})
		if err != nil {
			t.Error(err)
		}

		for _, b := range blocks {
			kinds[b.Kind] = true
			t.Logf("%s: %d bytes", b.Key(), len(mustEncode(t, b.Spec)))
		}
	}

	if len(kinds) != 4 {
		t.Errorf("examples show the kinds %v, want all four", kinds)
	}

	_, err = Parse("hello.colloid", []byte("spread hello {\n process ${BINARY}\n}"))
	if err == nil || !strings.HasPrefix(err.Error(),
		"hello.colloid:2:10: variable BINARY is not set, expected") {
		t.Errorf("without --set: got %v", err)
	}
}

// The reference must list exactly the parser's keys, with the same usage strings.
// Covers: F156.
func TestManualHasEveryKey(t *testing.T) {
	raw, err := os.ReadFile("../../docs/reference/workloads.md")
	if err != nil {
		t.Fatal(err)
	}

	manual := strings.ReplaceAll(string(raw), `\|`, "|")
	for key, syntax := range keys {
		if !strings.Contains(manual, "\n| `"+key+" "+syntax.usage+"` |") {
			t.Errorf("docs/reference/workloads.md lacks a row `%s %s`", key, syntax.usage)
		}
	}

	for _, match := range regexp.MustCompile("(?m)^\\| `([a-z0-9_]+) ").FindAllStringSubmatch(manual, -1) {
		if _, known := keys[match[1]]; !known && !ValidKind(Kind(match[1])) {
			t.Errorf("docs/reference/workloads.md has a key %s that the parser does not know", match[1])
		}
	}

	for _, name := range capabilityNames {
		if !strings.Contains(manual, "\n| `"+name+"` |") {
			t.Errorf("docs/reference/workloads.md lacks capability %s", name)
		}
	}
}
