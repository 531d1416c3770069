package e2e

import (
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"colloid.net/internal/testenv"
)

// containerCapabilities is the set that Docker grants by default, as an argument of setpriv.
const containerCapabilities = "-all,+chown,+dac_override,+fsetid,+fowner,+mknod,+net_raw,+setgid,+setuid,+setfcap," +
	"+setpcap,+net_bind_service,+sys_chroot,+kill,+audit_write"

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
	if lines := strings.Count(output, "\n"); lines > 80 {
		t.Errorf("the story has %d lines, which is more than two screens", lines)
	}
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
		{"with a broken database", "the bakery could not start", after("mount --bind /bin/false /usr/lib/postgresql/*/bin/initdb")},
	} {
		t.Run(c.name, func(t *testing.T) {
			output := runDemo(t, c.wrapper...)
			for _, want := range []string{"because " + c.reason, "failover_after", "after the failure"} {
				if !strings.Contains(output, want) {
					t.Errorf("the output lacks %q", want)
				}
			}
		})
	}
}
