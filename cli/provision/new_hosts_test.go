package provision

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/cli/client/ssh"
	"colloid.net/cli/clusterfile"
)

// recordingHost returns a host with version 0.2.0 whose ssh accepts every script, and its input so far.
func recordingHost(t *testing.T, destination ssh.Destination) (h *plannedHost, received func() string) {
	directory := t.TempDir()
	log := filepath.Join(directory, "received")
	script := fmt.Sprintf("#!/bin/sh\n{ echo \"$@\"; cat; } >>%s\necho %secho colloid 0.2.0\n", log, outputMarker)
	if err := os.WriteFile(filepath.Join(directory, "ssh"), []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", directory+":"+os.Getenv("PATH"))

	variables := map[string]string{"TOKEN": "hunter2"}
	a := &client.App{Environment: client.Environment{
		Output: io.Discard, Errors: io.Discard, Variable: func(name string) string { return variables[name] },
	}}
	facts := map[string]string{"uid": "0", "installed": "yes", "processor": "x86_64", "format": "deb"}
	m := &machine{app: a, destination: destination, login: destination.Share(), facts: facts}
	t.Cleanup(m.login.Close)

	return &plannedHost{machine: m, record: record{file: new(clusterfile.File)}}, func() string {
		text, _ := os.ReadFile(log)
		return string(text)
	}
}

func TestPlanSendsSecretsOnlyToKnownHostsOfARealChange(t *testing.T) {
	const text = `cluster 5d0c2b7e91a4f368
host root@host1 { cell 3f9a6c01d2b47e58 }
policy runnerd { share /loot/${TOKEN} }
policy edged { certificate /${TOKEN} /key }`

	for _, test := range []struct{ isKnown, dryRun, isSent bool }{
		{isKnown: true, isSent: true}, {isKnown: true, dryRun: true}, {}, {dryRun: true},
	} {
		f, err := clusterfile.Parse("proposed", text)
		if err != nil {
			t.Fatal(err)
		}

		entry, target := f.Hosts[0], new(client.Context)
		if test.isKnown {
			target.Follow(f, "")
		}

		h, received := recordingHost(t, entry.Destination)
		c := newChange(h.app, options{consent: consent{dryRun: test.dryRun}}, target, f, "")
		h.entry, c.hosts[entry] = entry, h
		_ = c.planHost(t.Context(), h) // this host lacks every file that a policy names

		if strings.Contains(received(), "hunter2") != test.isSent {
			t.Errorf("%+v: the host has received %q", test, received())
		}
		if shown := fmt.Sprint(h.differences()); strings.Contains(shown, "hunter2") || (len(c.risks) == 0) != test.isKnown {
			t.Errorf("%+v: the plan is %s, with the risks %q", test, shown, c.risks)
		}
	}
}

func TestOlderVersionNeedsAFlag(t *testing.T) {
	h, _ := recordingHost(t, ssh.Destination{Host: "host1"})
	from := source{location: t.TempDir()}
	checksums := strings.Repeat("0", 64) + "  colloid_0.1.0_amd64.deb\n"
	if err := os.WriteFile(filepath.Join(from.location, checksumsName), []byte(checksums), 0o600); err != nil {
		t.Fatal(err)
	}

	err := (&upgrade{force: true}).plan(t.Context(), h, from, "")
	if !strings.Contains(fmt.Sprint(err), "--allow-downgrade") {
		t.Errorf("got %v", err)
	}
}

func TestPlanNamesAllMissingSecretsAtOnce(t *testing.T) {
	f, err := clusterfile.Parse("proposed", `cluster 5d0c2b7e91a4f368
host root@host1 { cell 3f9a6c01d2b47e58 }
policy runnerd { share /files/${FIRST} }
policy edged { certificate /${SECOND} /${THIRD} }`)
	if err != nil {
		t.Fatal(err)
	}

	entry := f.Hosts[0]
	h, _ := recordingHost(t, entry.Destination)
	c := newChange(h.app, options{}, new(client.Context), f, "")
	h.entry, c.hosts[entry] = entry, h

	err = c.planHost(t.Context(), h)
	for _, name := range []string{"FIRST", "SECOND", "THIRD"} {
		if err == nil || !strings.Contains(err.Error(), name) {
			t.Errorf("the error does not name %s: %v", name, err)
		}
	}
}

func TestTheLastHostSuppliesOnlyTheWitnesssSecret(t *testing.T) {
	f, err := clusterfile.Parse("proposed", `cluster 5d0c2b7e91a4f368
host root@host1 { cell 3f9a6c01d2b47e58 }
host root@host2 {}
policy blockd { witness https://pi.example.com { token ${BLOCKD_TOKEN_1} } }
policy backup { password ${BACKUP_PASSWORD_1} }`)
	if err != nil {
		t.Fatal(err)
	}

	target := new(client.Context)
	target.Follow(f, "")
	survivor, _ := recordingHost(t, f.Hosts[0].Destination)
	successor, _ := recordingHost(t, f.Hosts[1].Destination)
	c := newChange(survivor.app, options{}, target, f, "")
	c.hosts[f.Hosts[0]], c.hosts[f.Hosts[1]], successor.entry = survivor, successor, f.Hosts[1]

	if said := fmt.Sprint(c.checkSecrets(successor)); !strings.Contains(said, "the witness's token") {
		t.Errorf("without the token, the error is %s", said)
	}

	survivor.record.Secrets = map[string]string{"BLOCKD_TOKEN_1": "token", "BACKUP_PASSWORD_1": "chosen by one host"}
	if said := fmt.Sprint(c.checkSecrets(successor)); strings.Contains(said, "BLOCKD") || !strings.Contains(said, "BACKUP_PASSWORD_1") {
		t.Errorf("with the survivor's secrets, the error is %s", said)
	}
}

func TestAJoiningHostIsCheckedForTheBackupDirectory(t *testing.T) {
	for destination, warns := range map[string]bool{"/var/backups/colloid": true, "sftp:backup@nas:/colloid": false} {
		f, err := clusterfile.Parse("proposed", `cluster 5d0c2b7e91a4f368
host root@host1 { cell 3f9a6c01d2b47e58 }
host root@host2
policy backup { destination `+destination+` }`)
		if err != nil {
			t.Fatal(err)
		}

		var said strings.Builder
		h, _ := recordingHost(t, f.Hosts[1].Destination)
		h.app.Errors = &said
		if err := h.warnOfMissingBackups(t.Context(), f.Statements(f.Hosts[1], "backup")); err != nil {
			t.Fatal(err)
		}
		if strings.Contains(said.String(), "root@host2 has no backups there") != warns {
			t.Errorf("%s: got %q", destination, said.String())
		}
	}
}
