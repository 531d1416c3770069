package provision

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/cli/client/ssh"
)

func TestAllObstaclesAreFoundBeforeTheInstallation(t *testing.T) {
	const kernel = `proc/sys/kernel/osrelease:5.10.0-8-arm64
proc/sys/user/max_user_namespaces:100
proc/cmdline:cgroup_disable=memory
sys/fs/cgroup/cgroup.controllers:cpu pids
`
	app := new(client.App)
	app.Local = true
	app.Shell = func(ssh.Destination, io.Reader, ...string) ([]byte, error) { return []byte(outputMarker + kernel), nil }
	facts := parseFacts("system=Linux\nprocessor=aarch64\nsystemd=247\nsystemd_state=running\nmesh_port=taken\nfree_kib/var/lib=2048")
	h := &plannedHost{machine: &machine{app: app, facts: facts}}

	got := h.obstacles(t.Context())
	want := []string{"systemd 247", "e2fsprogs", "UDP port 12421", "/var/lib has 2 MiB", "Linux 5.10", "remove cgroup_disable=memory"}
	if len(got) != len(want) {
		t.Fatalf("got %q, want %q", got, want)
	}
	for i := range want {
		if !strings.Contains(got[i], want[i]) {
			t.Errorf("got %q, want %q", got[i], want[i])
		}
	}
}

func TestARefusedLoginSaysWhy(t *testing.T) {
	directory := t.TempDir()
	t.Setenv("PATH", directory+":"+os.Getenv("PATH"))
	t.Setenv("TMPDIR", directory)

	for script, want := range map[string]string{
		`echo 'Please login as the user "debian".'; echo; exit 142`:                   `Please login as the user "debian".`,
		`echo 'ssh: connect to host host1 port 22: Connection refused' >&2; exit 255`: "ufw limit",
	} {
		os.WriteFile(filepath.Join(directory, "ssh"), []byte("#!/bin/sh\n"+script), 0o700)
		app := new(client.App)
		app.Local = true
		app.Errors = io.Discard

		_, setUpErr := logIn(t.Context(), app, ssh.Destination{Host: "host1"})
		_, commandErr := app.DialCell(ssh.Destination{Host: "host1"})
		for _, err := range []error{setUpErr, commandErr} {
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		}
	}
}
