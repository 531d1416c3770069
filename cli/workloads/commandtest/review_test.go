package commandtest

import (
	"encoding/json"
	"os"
	"strings"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

func TestApplyWritesOnlyWhatWasSeen(t *testing.T) {
	d := clitest.New(t)
	review := func(text string) string {
		var plan api.Plan
		if err := json.Unmarshal([]byte(d.Run(text, "apply", "-f", "-", "--dry-run", "-o", "json").Output), &plan); err != nil {
			t.Fatal(err)
		}
		return "--seen=" + plan.Digest
	}

	seen := review(clitest.Web5)
	d.Run(clitest.Web2, "apply", "-f", "-", seen).ExpectError(t, exit.Conflict, "nothing was written")
	d.Hold(clitest.Web2)
	d.Run(clitest.Web5, "apply", "-f", "-", seen).ExpectError(t, exit.Conflict, "nothing was written")
	if d.Writes != 0 {
		t.Fatalf("%d writes", d.Writes)
	}

	d.Run(clitest.Web5, "apply", "-f", "-", review(clitest.Web5)).Expect(t, 0, "web updated\n")
}

// The web console passes a browser's text to apply, often as root.
func TestSelfContainedApplyReadsNothingLocal(t *testing.T) {
	directory := t.TempDir()
	t.Chdir(directory)
	t.Setenv("PRIVATE", "hunter2")
	for name, text := range map[string]string{".env": "OTHER=hunter2", "other.yaml": "services: {base: {image: hunter2}}"} {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	const service = "name: shop\nservices:\n  web:\n    image: example.org/web:1\n    "
	d := clitest.New(t)
	run := func(text string) clitest.Result {
		return d.RunWith(strings.ReplaceAll(text, "DIR", directory), map[string]string{"PRIVATE": "hunter2"},
			"apply", "--self-contained", "--dry-run", "-f", "-")
	}

	for _, text := range []string{
		"spread web { image a; secret A from file DIR/.env }",
		"spread web { image a; secret A from env PRIVATE }",
		"spread web { image a; file /a from file DIR/.env }",
		"stateful web { image a; volume data /data from=DIR }",
		service + "env_file: DIR/.env",
		service + "label_file: DIR/.env",
		service + "extends: {file: DIR/other.yaml, service: base}",
		service + "volumes: ['DIR:/a:ro']",
		service + "volumes: ['./data:/a']",
		service + "secrets: [a]\nsecrets: {a: {file: DIR/.env}}",
		service + "configs: [a]\nconfigs: {a: {file: DIR/.env}}",
		service + "x-colloid: {secret: A from file DIR/.env}",
		service + "\ninclude: [DIR/other.yaml]",
	} {
		t.Run("", func(t *testing.T) { run(text).ExpectError(t, exit.Usage, "not available") })
	}

	r := run(service + "environment: [PRIVATE, OTHER]\n    working_dir: /a${PRIVATE}${OTHER}")
	if !strings.Contains(r.Output, "+ workdir /a\n") || strings.Contains(r.Output, "+ env ") {
		t.Errorf("variables: %+v", r)
	}
	if r := run("spread web { process DIR/.env }"); !strings.Contains(r.Output, "created") || strings.Contains(r.Output, "sha256") {
		t.Errorf("a local file was hashed: %+v", r)
	}

	run(strings.TrimPrefix(service, "name: shop\n")).ExpectError(t, exit.Usage, "name: shop")
}
