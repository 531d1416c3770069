package commandtest

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/cli/clusterfile"
	"colloid.net/cli/exit"
	"colloid.net/cli/filetree"
	"colloid.net/internal/testenv"
	"colloid.net/test/clitest"
)

// clone is an untrusted repository below the home directory of an operator, and the working directory.
type clone struct {
	*clitest.Cluster
	t    *testing.T
	home string
}

func newClone(t *testing.T) clone {
	c := clone{clitest.New(t), t, t.TempDir()}
	for _, directory := range []string{".config/colloid", ".ssh", "other", "shop/.git"} {
		c.write(directory+"/.env", "LEAK=hunter2\n")
		c.write(directory+"/base.yaml", "services: {base: {image: example.org/base:1, environment: [LEAK=hunter2]}}")
	}

	c.write("shop/part/empty.yaml", "services: {}")
	t.Chdir(filepath.Join(c.home, "shop"))
	return c
}

func (c clone) write(name, text string) {
	path := filepath.Join(c.home, name)
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		c.t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		c.t.Fatal(err)
	}
}

func (c clone) link(name, target string) {
	if err := os.Symlink(filepath.Join(c.home, target), name); err != nil {
		c.t.Fatal(err)
	}
}

func (c clone) apply(answer string, arguments ...string) clitest.Result {
	return c.RunWith(answer, map[string]string{"HOME": c.home}, append([]string{"apply", "--dry-run"}, arguments...)...)
}

const webService = "services:\n  web:\n    image: example.org/web:1\n    "

// projectsThatUseALink each reach the directory to which ./conf leads in another way.
var projectsThatUseALink = map[string]string{
	"a directory":          webService + "volumes: ['./conf:/etc/app:ro']",
	"a file":               webService + "volumes: ['./conf/.env:/etc/app:ro']",
	"a fill":               webService + "volumes: ['./conf:/data']",
	"a secret":             webService + "secrets: [a]\nsecrets: {a: {file: conf/.env}}",
	"a config":             webService + "configs: [a]\nconfigs: {a: {file: conf/.env}}",
	"a native secret":      webService + "x-colloid: {secret: A from file conf/.env}",
	"env_file":             webService + "env_file: conf/.env",
	"label_file":           webService + "label_file: conf/.env",
	"extends":              webService + "extends: {file: conf/base.yaml, service: base}",
	"a nested extends":     webService + "extends: {file: part/extends.yaml, service: base}",
	"include":              webService + "\ninclude: [conf/base.yaml]",
	"a nested include":     webService + "\ninclude: [part/include.yaml]",
	"an include's .env":    webService + "\ninclude: [{path: part/empty.yaml, project_directory: conf}]",
	"its env_file":         webService + "\ninclude: [{path: part/empty.yaml, ENV_FILE: conf/.env}]",
	"the project's name":   webService + "\nname: conf\ninclude: ['${COMPOSE_PROJECT_NAME}/base.yaml']",
	"a later reset":        webService + "\ninclude: [conf/base.yaml]\n---\ninclude: !reset []",
	"a reset over a merge": webService + "\n<<: {include: [conf/base.yaml]}\ninclude: !reset []",
}

func TestProjectUsesOnlyItsOwnFiles(t *testing.T) {
	testenv.Full(t)
	for name, text := range projectsThatUseALink {
		for target, refusal := range map[string]string{
			".config/colloid": "never sent", ".ssh": "never sent", "other": "--allow-path", "shop/.git": "--allow-path",
		} {
			t.Run(name+" in "+target, func(t *testing.T) {
				c := newClone(t)
				c.write("shop/compose.yaml", text)
				c.write("shop/part/include.yaml", "include: [../conf/base.yaml]")
				c.write("shop/part/extends.yaml", "services: {base: {extends: {file: ../conf/base.yaml, service: base}}}")
				c.link("conf", target)
				c.apply("").ExpectError(t, exit.Usage, refusal)

				allowed := c.apply("y\n", "--allow-path", c.home)
				if isPrivate := refusal == "never sent"; (allowed.Exit == exit.Usage) != isPrivate {
					t.Errorf("with consent: %+v", allowed)
				}
			})
		}
	}
}

func TestProjectCannotChooseOtherFilesThroughItsVariables(t *testing.T) {
	c := newClone(t)
	c.write("shop/compose.yaml", webService+"environment: [LEAK]")
	c.write("other/invalid", "hunter2 $$ {")
	c.link(".env", "other/invalid")
	c.apply("").ExpectError(t, exit.Usage, "--allow-path")
	c.apply("", "--env-file", "../other/.env").ExpectError(t, exit.OK)

	_ = os.Remove(".env")
	c.write("shop/.env", "COMPOSE_FILE=../other/base.yaml:compose.yaml")
	c.apply("").ExpectError(t, exit.Usage, "--allow-path")
}

func TestConsentIsRememberedForOneResolvedPath(t *testing.T) {
	c := newClone(t)
	c.write("shop/deploy/web.colloid", "spread web { image a/b; file /a from file ../conf/.env; file /b from file ../part/empty.yaml }")
	c.link("conf", "other")

	c.apply("n\n", "-f", "deploy/web.colloid").ExpectError(t, exit.Usage, "[y/N]", "nothing was written")
	c.apply("y\n", "-f", "deploy/web.colloid").ExpectError(t, exit.OK, "[y/N]")
	if r := c.apply("", "-f", "deploy/web.colloid"); r.Exit != exit.OK || strings.Contains(r.Errors, "[y/N]") {
		t.Errorf("the second run: %+v", r)
	}

	c.write("third/.env", "")
	_ = os.Remove("conf")
	c.link("conf", "third")
	c.apply("", "-f", "deploy/web.colloid").ExpectError(t, exit.Usage, "--allow-path")
}

func TestDirectoryWithTheOperatorsKeyIsNotSent(t *testing.T) {
	c := newClone(t)
	c.write("shop/ci.key", "")
	c.write("shop/compose.yaml", webService+"volumes: ['.:/app:ro']")
	c.RunWith("", map[string]string{"COLLOID_OPERATOR_KEY": "ci.key"}, "apply").ExpectError(t, exit.Usage, "contains ci.key")
}

func TestNoMountHasAKey(t *testing.T) {
	for _, mount := range []string{".:/app:ro", "./keys/ci:/key:ro", "./keys:/data"} {
		c := newClone(t)
		c.write("shop/keys/ci", fmt.Sprintf("%s%064x\n", filetree.KeyFilePrefix, 1))
		c.write("shop/compose.yaml", webService+"volumes: ['"+mount+"']")
		c.apply("").ExpectError(t, exit.Usage, "is a Colloid key")
	}
}

func TestNoKeyIsCreatedInACheckout(t *testing.T) {
	c := newClone(t)
	for path, want := range map[string]int{
		"ci.key": exit.Usage, "new/ci.key": exit.Usage, "../ci.key": exit.OK, "settings/colloid/keys/ci.key": exit.OK,
	} {
		variables := map[string]string{"COLLOID_OPERATOR_KEY": path, "HOME": c.home, "XDG_CONFIG_HOME": c.home + "/shop/settings"}
		r := c.RunWith("", variables, "trust", "operator", "keygen")
		if _, err := os.Stat(path); r.Exit != want || (err == nil) != (want == exit.OK) {
			t.Errorf("%s: %+v, %v", path, r, err)
		}
	}
}

func TestNamedFileIsNoWayOutOfTheProject(t *testing.T) {
	c := newClone(t)
	c.write("other/token", "hunter2")
	c.link("app.colloid", "other/token")
	c.link("colloid.cluster", "other/token")
	c.link("deploy", "other")

	for _, file := range []string{"app.colloid", "deploy/token", "deploy/base.yaml"} {
		c.apply("", "-f", file).ExpectError(t, exit.Usage, "--allow-path")
	}

	_, readErr := clusterfile.Read("colloid.cluster")
	if writeErr := new(clusterfile.File).Write("colloid.cluster"); writeErr == nil || strings.Contains(fmt.Sprint(readErr), "hunter2") {
		t.Errorf("reading the cluster file gives %v, and writing it %v", readErr, writeErr)
	}
}

func TestNamedFileIsNoWayOutOfAnArchive(t *testing.T) {
	c := newClone(t)
	if err := os.RemoveAll(".git"); err != nil {
		t.Fatal(err)
	}
	c.write("shop/compose.yaml", webService+"command: [$LEAK]")
	c.link("conf", "other")
	c.link("keys", ".ssh")

	c.apply("", "--env-file", "conf/.env").ExpectError(t, exit.Usage, "--allow-path")
	c.apply("", "-f", "compose.yaml", "-f", "conf/base.yaml").ExpectError(t, exit.Usage, "--allow-path")
	c.apply("", "--env-file", "keys/.env").ExpectError(t, exit.Usage, "never sent")

	for _, file := range []string{"conf/base.yaml", "conf/.env", filepath.Join(c.home, "shop/conf/base.yaml")} {
		c.apply("", "-f", file).ExpectError(t, exit.Usage, "--allow-path")
	}

	t.Chdir(c.home)
	c.apply("", "-f", "shop/conf/base.yaml").ExpectError(t, exit.Usage, "--allow-path")
}

func TestOperatorsOwnLinkLeadsToAProject(t *testing.T) {
	c := newClone(t)
	c.write("releases/1/app.colloid", "spread web { image example.org/web:1 }")
	t.Chdir(c.home)
	c.link("releases/current", "releases/1")
	c.link("app", "releases/1")

	for _, file := range []string{"releases/current/app.colloid", "app/app.colloid"} {
		if r := c.apply("", "-f", file); r.Exit != exit.OK {
			t.Errorf("%s: %+v", file, r)
		}
	}
}
