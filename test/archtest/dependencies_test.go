package archtest

import (
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
)

// direct returns the modules a go.mod requires by name, without those marked as indirect.
func direct(t *testing.T, path string) (modules []string) {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	block := false
	for line := range strings.SplitSeq(string(text), "\n") {
		one, single := strings.CutPrefix(line, "require ")
		switch {
		case single && strings.HasPrefix(one, "("):
			block = true
		case line == ")":
			block = false
		case (block || single) && !strings.Contains(line, "// indirect"):
			modules = append(modules, strings.Fields(one)[0])
		}
	}

	return modules
}

func TestEveryDependencyIsExplained(t *testing.T) {
	text, err := os.ReadFile(root + "docs/dependencies.md")
	if err != nil {
		t.Fatal(err)
	}

	var required []string
	for _, path := range []string{root + "go.mod", root + "test/bench/go.mod", root + "test/sso/go.mod"} {
		modules := direct(t, path)
		required = append(required, modules...)
		if len(modules) == 0 {
			t.Errorf("no requirements found in %s", path)
		}

		for _, module := range modules {
			if !strings.Contains(string(text), "\n| `"+module+"` |") {
				t.Errorf("docs/dependencies.md does not explain %s, required by %s", module, path)
			}
		}
	}

	// Tools are pinned by the path of their command.
	var tools string
	for _, path := range []string{"go.mod", "packaging/tools/go.mod", "test/tools/go.mod", "test/sso/go.mod", "packaging/release", "Makefile"} {
		tools += readText(t, path)
	}

	for _, row := range moduleLine.FindAllStringSubmatch(string(text), -1) {
		if !slices.Contains(required, row[1]) && !strings.Contains(tools, row[1]+"/cmd/") && !strings.Contains(tools, "tool "+row[1]) {
			t.Errorf("docs/dependencies.md explains %s, which nothing requires", row[1])
		}
	}
}

var moduleLine = regexp.MustCompile("(?m)^\\| `([a-z.]+\\.[a-z]+/[^`]+)` \\|")

var programLine = regexp.MustCompile("(?m)^\\| `(colloid|meshd|runnerd)` \\| ([^|]*) \\|")

// Network-facing and privileged binaries link exactly the documented modules.
func TestBinariesLinkDocumentedModules(t *testing.T) {
	testenv.Full(t)
	text, err := os.ReadFile(root + "docs/dependencies.md")
	if err != nil {
		t.Fatal(err)
	}

	lines := programLine.FindAllStringSubmatch(string(text), -1)
	if len(lines) != 3 {
		t.Fatalf("docs/dependencies.md lists %d programs, want 3", len(lines))
	}

	for _, line := range lines {
		var listed []string
		for _, match := range codeSpan.FindAllStringSubmatch(line[2], -1) {
			listed = append(listed, match[1])
		}

		command := exec.Command("go", "list", "-tags=giouring", "-deps", "-f", "{{with .Module}}{{.Path}}{{end}}", "./cmd/"+line[1])
		command.Dir = root
		command.Stderr = os.Stderr
		output, err := command.Output()
		if err != nil {
			t.Fatalf("go list: %v", err)
		}

		linked := strings.Fields(string(output))
		slices.Sort(linked)
		linked = slices.DeleteFunc(slices.Compact(linked), func(m string) bool { return m+"/" == module })
		slices.Sort(listed)
		if !slices.Equal(linked, listed) {
			t.Errorf("%s links %v, docs/dependencies.md reports %v", line[1], linked, listed)
		}
	}
}
