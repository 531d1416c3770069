package compose

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/cli/filetree"
)

func builds(t *testing.T, services string) (string, error) {
	p, err := Open(Options{Files: []string{"-"}, Input: []byte("name: shop\nservices:\n" + services), Build: true})
	if err != nil {
		t.Fatal(err)
	}
	all, err := p.Builds("linux/arm64")
	directory, _ := os.Getwd()
	return strings.ReplaceAll(fmt.Sprint(all), directory, "."), err
}

func TestBuildSectionsBecomeArguments(t *testing.T) {
	got, err := builds(t, `
  db: {image: postgres}
  web: {build: {context: app, dockerfile: ci/Dockerfile, target: prod, args: {B: "2", A: "1"}, no_cache: true}}
  worker: {image: "jobs:1", platform: linux/amd64, build: .}
  worker2: {image: "jobs:1", platform: linux/amd64, build: .}`)

	want := "[{localhost/shop-web [--tag=localhost/shop-web --platform=linux/arm64 --target=prod --file=./app/ci/Dockerfile " +
		"--build-arg=A=1 --build-arg=B=2 --no-cache -- ./app]} " +
		"{jobs:1 [--tag=jobs:1 --platform=linux/amd64 --file=./Dockerfile -- .]}]"
	if got != want || err != nil {
		t.Errorf("got %s, %v\nwant %s", got, err, want)
	}
}

func TestBuildSettingsAreNeverIgnored(t *testing.T) {
	for services, want := range map[string]string{
		"  web: {build: {context: ., privileged: true}}":       "build.privileged: is not supported",
		"  a: {image: x, build: a}\n  b: {image: x, build: b}": "a different image with the name x",
	} {
		if _, err := builds(t, services); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %q", services, err, want)
		}
	}
}

func TestBuildReadsOnlyTheProjectsFiles(t *testing.T) {
	const secrets = "}}\nsecrets: {inside: {file: build.go}, outside: {file: ../cli.go}}"
	for section, want := range map[string]string{
		"context: ., dockerfile: Dockerfile.in":                                "#include",
		"context: ..":                                                          "outside the project",
		"context: ., dockerfile: ../cli.go":                                    "outside the project",
		"context: ., secrets: [outside]":                                       "outside the project",
		"context: ., ssh: [id=../cli.go]":                                      "outside the project",
		"context: ., ssh: [default]":                                           "ssh-agent",
		"context: ., secrets: [{source: inside, target: 'a,src=/etc/passwd'}]": "has a comma",
	} {
		if _, err := builds(t, "  web: {build: {"+section+secrets); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %q", section, err, want)
		}
	}
}

func TestBuildContextHasNoLinkToAKey(t *testing.T) {
	home, context := t.TempDir(), t.TempDir()
	key := filepath.Join(home, "key")
	if err := os.WriteFile(key, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(home, filepath.Join(context, "link")); err != nil {
		t.Fatal(err)
	}

	p, err := Open(Options{
		Files: []string{"-"}, Input: []byte("name: shop\nservices: {web: {build: " + context + "}}"), Build: true,
		Sources: &filetree.Project{Root: context, Private: []string{key}},
	})
	if err == nil {
		_, err = p.Builds("linux/amd64")
	}
	if !strings.Contains(fmt.Sprint(err), "never sent") {
		t.Errorf("got %v", err)
	}
}
