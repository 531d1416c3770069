package e2e

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

// containerCapabilities is the set that Docker grants by default, as an argument of setpriv.
const containerCapabilities = "-all,+chown,+dac_override,+fsetid,+fowner,+mknod,+net_raw,+setgid,+setuid,+setfcap," +
	"+setpcap,+net_bind_service,+sys_chroot,+kill,+audit_write"

const demoVerdict = "The cluster is healthy again."

// runDemo runs the demo behind the words of a wrapper command, and returns its output.
func runDemo(t *testing.T, wrapper ...string) string {
	testenv.Needs(t, testenv.Containers, testenv.BlockDevices)
	if testing.Short() {
		t.Skip("starts real cells: not with -short")
	}
	t.Parallel()

	binaries, err := demoPrograms()
	if err != nil {
		t.Fatal(err)
	}

	testenv.Admit(t, testenv.Heavy)
	words := append(wrapper, filepath.Join(binaries, "colloid-lab"), "demo")
	output, err := exec.Command(words[0], words[1:]...).CombinedOutput()
	t.Logf("%s", output)
	if err != nil {
		if strings.Contains(string(output), "confirmed orders are missing") {
			testenv.Guards(t, testenv.Data) // no second attempt excuses that
		}
		t.Fatal(err)
	}

	return string(output)
}

var demoPrograms = sync.OnceValues(func() (string, error) {
	directory, err := programs()
	if err != nil {
		return "", err
	}
	return directory, testenv.Build(directory, "./cmd/colloid-lab", "./examples/bakery")
})

func TestDemoTellsItsStory(t *testing.T) {
	testenv.Gate(t)
	output := runDemo(t)

	if !strings.Contains(output, "LOST ORDERS") {
		t.Fatal("the demo fell back to its tour")
	}
	if !strings.Contains(output, demoVerdict) {
		t.Error("the story ends without a verdict")
	}
	if !strings.Contains(output, "migration 3: ERROR") {
		t.Error("the story does not show why the migration has failed")
	}
	if !strings.Contains(output, "in the rehearsal, the job bakery-migrate has failed") {
		t.Error("no rehearsal stops the migration")
	}
	if lines := strings.Count(output, "\n"); lines > 80 {
		t.Errorf("the story has %d lines, which is more than two screens", lines)
	}
}

func TestKeptDemoShowsAHealthyBakery(t *testing.T) {
	testenv.Full(t)

	// A lab is found by its temporary directory, so this keeps the developer's own lab out of reach.
	directory, err := os.MkdirTemp("", "kept")
	if err == nil {
		err = os.Chmod(directory, 0o755)
	}
	if err != nil {
		t.Fatal(err)
	}

	lab := "TMPDIR=" + directory
	t.Cleanup(func() {
		if binaries, err := demoPrograms(); err == nil {
			exec.Command("env", lab, filepath.Join(binaries, "colloid-lab"), "down").Run()
		}
		os.Remove(directory)
	})

	output := runDemo(t, "env", lab, "sh", "-c", `exec "$@" --keep`, "sh")
	link := regexp.MustCompile(`Console: +(http\S+)`).FindStringSubmatch(output)
	if link == nil {
		t.Fatal("the demo prints no link to the console")
	}

	tab := startBrowser(t)
	tab.do(chromedp.Navigate(link[1]))
	tab.until(`$('main') && !location.href.includes('token')`)
	tab.visit("projects/bakery", "bakery.localhost", "bakery-data-0")
	tab.until(`$('.requests .line')`)
	tab.illustrate("console-project.png")

	tab.visit("workloads/bakery-db/terminal")
	tab.click(".controls [type=submit]")
	tab.until(`/[#$] /.test($('iframe').contentDocument.querySelector('.xterm-rows').innerText.replaceAll('\u00a0', ' '))`)

	binaries, _ := demoPrograms()
	if output, err := exec.Command("env", lab, filepath.Join(binaries, "colloid-lab"), "kill", "1").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
	tab.visit("cells", "dead")
	tab.visit("volumes/bakery-data-0", "degraded", "Serving yes")
	tab.until(`!$('.stale')`)
}

func TestDemoFallsBackToItsTour(t *testing.T) {
	testenv.Full(t)
	t.Parallel()

	after := func(script string) []string {
		return []string{"unshare", "--mount", "sh", "-ec", script + `; exec "$@"`, "sh"}
	}
	for _, c := range []struct {
		name, reason string
		wrapper      []string
	}{
		{"in a container", "containers need namespaces", []string{"setpriv", "--inh-caps=-all", "--bounding-set=" + containerCapabilities}},
		{"without FUSE", "synchronous volumes need", after("mount --bind -o nodev /dev/fuse /dev/fuse")},
		{"without packages", "PostgreSQL is missing", after("mount -t tmpfs tmpfs /usr/lib/postgresql; " +
			"mount --bind /bin/false /usr/bin/apt-get; mount --bind /bin/false /usr/bin/dpkg-query")},
	} {
		t.Run(c.name, func(t *testing.T) {
			output := runDemo(t, c.wrapper...)
			for _, want := range []string{"because " + c.reason, "failover_after", "after the failure", demoVerdict} {
				if !strings.Contains(output, want) {
					t.Errorf("the output lacks %q", want)
				}
			}
			if strings.Contains(output, "CRITICAL") {
				t.Error("the tour shows a critical alarm")
			}
		})
	}
}

func TestDemoFailsIfTheBakeryCannotStart(t *testing.T) {
	testenv.Full(t)
	output := runDemo(t, "unshare", "--mount", "sh", "-ec", `mount --bind /bin/false /usr/lib/postgresql/*/bin/initdb; ! "$@"`, "sh")
	if !strings.Contains(output, "start the bakery") || strings.Contains(output, "simpler tour") {
		t.Error("the demo has hidden a failure")
	}
}

func TestDemoRehearsesAUsersProject(t *testing.T) {
	testenv.Full(t)
	testenv.Needs(t, testenv.Containers, testenv.BlockDevices)
	directory, registry := t.TempDir(), startDockerRegistry(t)
	for repository, image := range map[string]v1.Image{"gitea": debimage.Gitea(t), "postgres": debimage.PostgreSQL(t)} {
		tag, _ := name.NewTag(registry + "/" + repository)
		if err := remote.Write(tag, image); err != nil {
			t.Fatal(err)
		}
	}

	project, _ := os.ReadFile("testdata/applications/forge/compose.yaml")
	edits := strings.NewReplacer("localhost", registry, " tls=none", "", "./gitea", "/opt/appdata/gitea", "$RELEASE_", "", "services:", "name: forge\nservices:")
	file := filepath.Join(directory, "compose.yaml")
	os.WriteFile(file, []byte(edits.Replace(string(project))), 0o600)

	output := runDemo(t, "sh", "-c", `exec "$@" --file "$0"`, file)
	for _, want := range []string{`Drain +0 of \d`, `Power cut +0 of \d`, `https://forge.test`, `the host path /opt/appdata/gitea`, demoVerdict} {
		if !regexp.MustCompile(want).MatchString(output) {
			t.Errorf("the output lacks %q", want)
		}
	}
	if entries, _ := os.ReadDir(directory); len(entries) != 1 {
		t.Errorf("the project's directory now has %v", entries)
	}
}

// startDockerRegistry runs Docker's registry on loopback, and returns its address.
func startDockerRegistry(t *testing.T) string {
	address, directory := testenv.UnusedAddress(t).String(), t.TempDir()
	config := filepath.Join(directory, "config.yml")
	os.WriteFile(config, fmt.Appendf(nil, "{version: 0.1, http: {addr: %q}, storage: {filesystem: {rootdirectory: %q}}}", address, directory), 0o600)

	server := exec.CommandContext(t.Context(), "docker-registry", "serve", config)
	if server.Start() != nil {
		t.Skip("needs the Debian package docker-registry")
	}
	t.Cleanup(func() { server.Wait() })

	err := cluster.WaitFor(t.Context(), waitTimeout, "the registry", func(context.Context) error {
		_, err := fetchPage(http.DefaultClient, "http://"+address+"/v2/")
		return err
	})
	if err != nil {
		t.Fatal(err)
	}

	return address
}
