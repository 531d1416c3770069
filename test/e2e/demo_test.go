package e2e

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
)

// containerCapabilities is the set that Docker grants by default, as an argument of setpriv.
const containerCapabilities = "-all,+chown,+dac_override,+fsetid,+fowner,+mknod,+net_raw,+setgid,+setuid,+setfcap," +
	"+setpcap,+net_bind_service,+sys_chroot,+kill,+audit_write"

func TestDemoRunsAsRootWithTheCapabilitiesOfAContainer(t *testing.T) {
	testenv.Full(t)
	testenv.Needs(t, testenv.Containers)
	if testing.Short() {
		t.Skip("starts real cells: not with -short")
	}
	t.Parallel()

	binaries, err := programs()
	if err != nil {
		t.Fatal(err)
	}

	directory := t.TempDir()
	if err := testenv.Build(directory, "./cmd/colloid-lab"); err != nil {
		t.Fatal(err)
	}

	demo := exec.Command("setpriv", "--inh-caps=-all", "--bounding-set="+containerCapabilities,
		filepath.Join(directory, "colloid-lab"), "--bin", binaries, "demo")
	output, err := demo.CombinedOutput()
	if err != nil {
		t.Fatalf("%v:\n%s", err, output)
	}

	for _, want := range []string{"skipping the module and the container", "skipping the VIP", "after the failure"} {
		if !strings.Contains(string(output), want) {
			t.Errorf("the output lacks %q:\n%s", want, output)
		}
	}
}
