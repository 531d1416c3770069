package compose

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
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
	text := regexp.MustCompile(`localhost/colloid-build:[0-9a-f]{16}`).ReplaceAllString(fmt.Sprint(all), "LOCAL")
	return strings.ReplaceAll(text, directory, "."), err
}

func TestBuildSectionsBecomeArguments(t *testing.T) {
	got, err := builds(t, `
  db: {image: postgres}
  web: {build: {context: app, dockerfile: ci/Dockerfile, target: prod, args: {B: "2", A: "1"}, no_cache: true}}
  worker: {image: "jobs:1", platform: linux/amd64, build: .}
  worker2: {image: "jobs:1", platform: linux/amd64, build: .}`)

	want := "[{localhost/shop-web LOCAL [localhost/shop-web shop-web] [--tag=LOCAL --platform=linux/arm64 --target=prod " +
		"--file=./app/ci/Dockerfile --build-arg=A=1 --build-arg=B=2 --no-cache -- ./app]} " +
		"{jobs:1 LOCAL [jobs:1] [--tag=LOCAL --platform=linux/amd64 --file=./Dockerfile -- .]}]"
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
		"context: ., secrets: [{source: inside, target: 'a,src=/etc/passwd'}]": "the ID of a secret",
		"context: ., secrets: [{source: inside, target: ../../a}]":             "the ID of a secret",
		"context: ., tags: ['dir:/home']":                                      "image or tags",
		"context: ., cache_from: ['type=local,src=/home']":                     "cache_from",
		"context: ., network: 'pasta:--log-file,a'":                            "network",
		"context: ., dockerfile: .":                                            "is a directory",
		"context: 'ssh://git@example.com/a.git'":                               "outside the project",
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

func TestBuildContextHasNoKey(t *testing.T) {
	t.Chdir(t.TempDir())
	os.WriteFile(".dockerignore", []byte("production"), 0o600)
	os.WriteFile("production", fmt.Appendf(nil, "%s%064x\n", filetree.KeyFilePrefix, 1), 0o600)

	if _, err := builds(t, "  web: {build: .}"); !strings.Contains(fmt.Sprint(err), "production is a Colloid key") {
		t.Errorf("got %v", err)
	}
}

func TestSubstituteForAMissingDockerfileIsAdmitted(t *testing.T) {
	outside, _ := filepath.Abs("build.go")
	for link, dockerfile := range map[string]string{"missing": "/missing", "dockerfile": "Dockerfile"} {
		t.Chdir(t.TempDir())
		if err := os.Symlink(outside, link); err != nil {
			t.Fatal(err)
		}

		_, err := builds(t, "  web: {build: {context: ., dockerfile: "+dockerfile+"}}")
		if !strings.Contains(fmt.Sprint(err), "outside the project") {
			t.Errorf("%s: got %v", dockerfile, err)
		}
	}
}
