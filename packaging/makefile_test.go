package packaging

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// fakeGo answers the Makefile's questions. If GO_ERROR is set, it cannot load go.mod.
const fakeGo = `#!/bin/sh
case $* in
version) echo "go version $GO_VERSION linux/amd64" ;;
"env GOROOT") echo "${0%/bin/go}" ;;
"list -m") [ -z "$GO_ERROR" ] || { printf 'go: downloading\n%s\n' "$GO_ERROR" >&2; exit 1; } ;;
esac`

func TestMakefileChecksTheSystemAndGo(t *testing.T) {
	if _, err := exec.LookPath("make"); err != nil {
		t.Skip("needs the Debian package make")
	}

	goCommand := filepath.Join(t.TempDir(), "bin", "go")
	install := exec.Command("install", "-D", "/dev/stdin", goCommand)
	install.Stdin = strings.NewReader(fakeGo)
	if err := install.Run(); err != nil {
		t.Fatal(err)
	}

	for _, c := range []struct {
		name, arguments, version, goError string
		want, unwanted                    string
		fails                             bool
	}{
		{name: "no Go", arguments: "-n demo GO=/missing", want: "Go was not found: install Go", fails: true},
		{name: "help without Go", arguments: "GO=/missing", want: "Everyday targets:\n  demo ", unwanted: "not found"},
		{name: "Debian 12's Go", arguments: "-n demo", version: "go1.19.8", want: "go1.19.8 is too old: install", fails: true},
		{name: "a Go that fetches", arguments: "-n build", version: "go1.21.0", want: "./cmd/meshd"},
		{name: "a failed fetch", arguments: "-n build", version: "go1.22.2", goError: "offline", want: "(offline): install", fails: true},
		{name: "Go outside PATH", arguments: "--eval=which:;@which\tgo which", version: "go1.100.0", want: goCommand},
		{name: "a build on macOS", arguments: "-n build packages SYSTEM=Darwin", version: "go1.27.0", want: "./cmd/colloid", unwanted: "meshd"},
		{name: "the demo on macOS", arguments: "-n demo SYSTEM=Darwin", version: "go1.27.0", want: "make demo needs Linux", fails: true},
	} {
		command := exec.Command("make", strings.Split(c.arguments, " ")...)
		command.Dir = ".."
		command.Env = []string{"PATH=" + os.Getenv("PATH"), "GO=" + goCommand, "GO_VERSION=" + c.version, "GO_ERROR=" + c.goError}
		raw, err := command.CombinedOutput()

		output := string(raw)
		if (err != nil) != c.fails || !strings.Contains(output, c.want) {
			t.Errorf("%s: want %q, got %v:\n%s", c.name, c.want, err, output)
		}
		if c.unwanted != "" && strings.Contains(output, c.unwanted) {
			t.Errorf("%s: the output has %q:\n%s", c.name, c.unwanted, output)
		}
		if c.fails && strings.Count(output, "\n") != 1 {
			t.Errorf("%s: want one line, got:\n%s", c.name, output)
		}
	}
}
