package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
)

// malformedAddresses resemble valid addresses closely enough to fool a lenient parser.
var malformedAddresses = []string{"[::1", "::1]", "[[::1]]", "]::1[", "[192.0.2.1]", "[192.0.2.1]:1", "192.0.2.1]", "[::1]9", "[::1]:9:9", "[::1]]:9",
	"[::1 ]", "::1%", "[fe80::1%a]b]:9", "::ffff:192.0.2.1%e", "192.0.2.1:", "192.0.2.1:0", "192.0.2.1:+9", "192.0.2.1:09", "192.0.2.1:65536"}

func TestMalformedAddressesAreRejected(t *testing.T) {
	names := []string{"a..b", ".a", "a%b", "192.0.2.256", "192.0.2.01", "192.0.2", "0x7f.1", "3221225985", "0.0.0.0", "::", "224.0.0.1", "[ff02::1]:9"}
	for _, text := range append(names, malformedAddresses...) {
		for _, arguments := range [][]string{{"connect", text}, {"--join", text}} {
			runCommand("", map[string]string{"COLLOID_DIR": t.TempDir(), "COLLOID_LIBEXEC": fakePrograms(t)}, arguments...).
				expectError(t, exit.Usage, text)
		}
	}

	for _, text := range malformedAddresses {
		for _, flag := range []string{"--bind", "--advertise"} {
			runCommand("", map[string]string{"COLLOID_DIR": t.TempDir(), "COLLOID_LIBEXEC": fakePrograms(t)}, flag, text).
				expectError(t, exit.Usage, flag, text)
		}
	}

	d := newFake(t)
	d.run("", "connect", "[::1").expectError(t, exit.Usage, "the bracket is not closed")
	d.run("", "connect", "[::1#SECRET").expectError(t, exit.Usage, "the bracket is not closed")
	if r := d.run("", "connect", "[::1#SECRET"); strings.Contains(r.errors, "SECRET") || len(d.requests) > 0 {
		t.Errorf("%q, requests %q", r.errors, d.requests)
	}
}

func TestConnectLeaveLock(t *testing.T) {
	d := newFake(t)
	d.status.Cell.State = "active"
	d.run("", "connect", "host:99#KEY", "--merge").expect(t, 0, "joined cluster 00000000000000cc, 3 members\n")
	d.run("", "connect", "host").expect(t, 0, "joined cluster 00000000000000cc, 3 members\n")
	d.run("", "cluster", "lock").expect(t, 0, "kkkk\n")
	d.run("", "cluster", "unlock").expect(t, 0, "")
	d.run("", "cells", "leave", "--drain", "90s").expect(t, 0, "left the cluster\n")
	d.requests = slices.DeleteFunc(d.requests, func(r string) bool { return strings.HasPrefix(r, "02 ") }) // status polls

	want := []string{`08 "\x01host:99#KEY"`, `08 "\x00host"`, `0f "{\"action\":\"lock\"}"`,
		`0f "{\"action\":\"unlock\"}"`, `09 "\x00Z"`}
	if !slices.Equal(d.requests, want) {
		t.Errorf("requests %q, want %q", d.requests, want)
	}

	for _, wrong := range []string{"100h", "-1s", "-1ns"} { // including fractions of a second
		d.run("", "cells", "leave", "--drain", wrong).expectError(t, exit.Usage, "--drain")
	}

	d.refuse[api.CodeConnect] = refusal{api.ErrorUnreachable, "no response from host"}
	r := d.run("", "connect", "host#SECRET")
	if r.expectError(t, exit.Failed, "no response"); strings.Contains(r.errors, "SECRET") {
		t.Errorf("a message contains the join token: %q", r.errors)
	}
}

func TestForgetRejectsLiveCell(t *testing.T) {
	d := newFake(t)
	d.status = sampleStatus(d)
	d.run("", "cells", "forget", "two").expect(t, 0, "00000000000000b2 forgotten\n")
	d.run("", "cells", "forget", "00000000000000B2").expect(t, 0, "00000000000000b2 forgotten\n")
	if last := d.requests[len(d.requests)-1]; last != `0a "\x00\x00\x00\x00\x00\x00\x00\xb2"` {
		t.Errorf("request %s", last)
	}

	d.run("", "cells", "forget", "one").expectError(t, exit.Failed, "colloid cells leave")
	d.run("", "cells", "forget", "0000").expectError(t, exit.Usage, "2 hosts")
	d.run("", "cells", "forget", "nine").expectError(t, exit.Failed, "not found")
	d.run("", "cells", "forget", "").expectError(t, exit.Usage, "empty")
}

// All commands treat a departed cell as gone, and forgetting it again succeeds.
func TestGoneCellsAreGoneForEveryCommand(t *testing.T) {
	d := newFake(t)
	d.status = sampleStatus(d)
	d.status.Cells[1].State = "gone"
	for _, command := range []string{"drain", "uncordon"} {
		d.run("", "cells", command, "two").expectError(t, exit.Failed, "two is gone: it left the cluster or was forgotten")
	}

	d.run("", "cells", "forget", "two").expect(t, 0, "00000000000000b2 has already left or been forgotten\n")
	for _, request := range d.requests {
		if !strings.HasPrefix(request, "02 ") {
			t.Errorf("request %s", request)
		}
	}

	d.status.Cells[1].Drained = true
	d.run("", "cells", "uncordon", "two").expect(t, 0, "two uncordoned\n")
}

// The warning also appears when the last cells leave at the same time.
func TestTheLastCellWarnsWhenItLeaves(t *testing.T) {
	const warning = "no other cell remains: the configuration of 1 workload will be lost"
	for state, warns := range map[string]bool{"leaving": true, "gone": true, "alive": false, "dead": false} {
		d := newFake(t)
		d.status = sampleStatus(d)
		d.status.Cells[1].State = api.MemberState(state)
		r := d.run("", "cells", "leave")
		if r.exit != 0 || strings.Count(r.errors, warning) == 1 != warns {
			t.Errorf("%s: exit %d, %q", state, r.exit, r.errors)
		}
	}
}

func TestNoDaemonIsExplained(t *testing.T) {
	dir := t.TempDir()
	runCommand("", map[string]string{"COLLOID_DIR": dir}, "status").
		expectError(t, exit.Unreachable, filepath.Join(dir, "run", "colloid.sock"),
			"colloid init", "colloid context set", "start it with `colloid`")
	runCommand("", nil, "--socket", filepath.Join(dir, "x"), "status").expectError(t, exit.Unreachable, "/x")

	dead := filepath.Join(dir, "dead")
	if err := os.WriteFile(dead, nil, 0o600); err != nil {
		t.Fatal(err)
	}

	runCommand("", nil, "--socket", dead, "status").expectError(t, exit.Unreachable, "/dead")
}

func TestUsageErrors(t *testing.T) {
	for _, arguments := range [][]string{{"nonsense"}, {"apply"}, {"apply", "-f"}, {"get"}, {"status", "--nope"},
		{"resolve", "a", "b"}, {"connect", "a b"}} {
		r := runCommand("", nil, arguments...)
		if r.exit != exit.Usage || !strings.HasPrefix(r.errors, "colloid: ") {
			t.Errorf("%q: exit %d, errors %q", arguments, r.exit, r.errors)
		}
	}
}

func TestHelpExitCodesAndCompletion(t *testing.T) {
	if r := runCommand("", nil, "help", "exit-codes"); r.exit != 0 || !strings.Contains(r.output, "the daemon is unreachable") {
		t.Errorf("exit %d, output %q", r.exit, r.output)
	}

	for _, shell := range []string{"bash", "zsh", "fish"} {
		if r := runCommand("", nil, "completion", shell); r.exit != 0 || !strings.Contains(r.output, "colloid") {
			t.Errorf("%s: exit %d", shell, r.exit)
		}
	}

	for _, arguments := range [][]string{{"help", "nope"}, {"help", "apply", "--nope"}, {"completion", "tcsh"}} {
		if r := runCommand("", nil, arguments...); r.exit != exit.Usage || r.output != "" {
			t.Errorf("%q: exit %d, output %.60q", arguments, r.exit, r.output)
		}
	}

	for _, arguments := range [][]string{{"help"}, {"help", "apply"}, {"completion"}, {"completion", "bash", "--help"}} {
		if r := runCommand("", nil, arguments...); r.exit != 0 || r.output == "" {
			t.Errorf("%q: exit %d, errors %q", arguments, r.exit, r.errors)
		}
	}

	d := newFake(t)
	d.hold(web2)
	if r := d.run("", "__complete", "get", "w"); !strings.HasPrefix(r.output, "web\n") {
		t.Errorf("completion of keys: %q", r.output)
	}
}

func TestVersion(t *testing.T) {
	d := newFake(t)
	d.status.Cell.State = "active"
	if r := d.run("", "version"); r.exit != 0 || !strings.Contains(r.output, "meshd test, cell "+ownActor+", active") {
		t.Errorf("exit %d, output %q", r.exit, r.output)
	}
	if r := d.run("", "version", "-o", "json"); !strings.Contains(r.output, `"daemon": {`) {
		t.Errorf("output %q", r.output)
	}
	if r := runCommand("", map[string]string{"COLLOID_SOCKET": "/nonexistent"}, "version"); r.exit != 0 ||
		!strings.Contains(r.output, "meshd not running") {
		t.Errorf("without a daemon: exit %d, output %q", r.exit, r.output)
	}

	// A daemon that returns an error is not reported as "not running".
	d.refuse[api.CodeHello] = refusal{1, "too busy"}
	if r := d.run("", "version"); r.exit != 0 || !strings.Contains(r.output, "meshd version unavailable: ") {
		t.Errorf("a daemon that does not answer: exit %d, output %q", r.exit, r.output)
	}
}

// fakePrograms returns a directory of stub executables.
func fakePrograms(t *testing.T) string {
	t.Helper()
	libexec := t.TempDir()
	for _, name := range []string{"meshd", "runnerd"} {
		if err := os.WriteFile(filepath.Join(libexec, name), nil, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	return libexec
}

// Invalid addresses and labels are rejected before meshd starts, to avoid a crash loop.
func TestAdvertiseAndLabelFlagsAreValidated(t *testing.T) {
	one, two := "--advertise=192.0.2.1", "--label=zone=a"
	for want, flags := range map[string][]string{
		"wildcard":         {"--advertise", "0.0.0.0"},
		"cannot advertise": {"--advertise", "::"},
		"specific IP":      {"--advertise", "::ffff:0.0.0.0"},
		"multicast":        {"--advertise", "224.0.0.1"},
		"broadcast":        {"--advertise", "[ff02::1]:9"},
		"not allowed: want ADDRESS, ADDRESS:PORT": {"--advertise", "255.255.255.255"},
		"addresses are not allowed":               {"--bind", "224.0.0.1"},
		"at most 4 addresses":                     {one, one, one, one, one},
		"different value":                         {two, "--label=zone=b"},
		`--label "zone=a": the label`:             {two, two},
	} {
		r := runCommand("", map[string]string{"COLLOID_DIR": t.TempDir(), "COLLOID_LIBEXEC": fakePrograms(t)}, flags...)
		r.expectError(t, exit.Usage, want)
	}
}

// An empty flag value usually comes from an unset shell variable.
func TestEmptyOptionsAreRefused(t *testing.T) {
	for _, arguments := range [][]string{
		{"--directory", ""}, {"--directory="}, {"--bind", ""}, {"--join", ""}, {"--advertise="}, {"--label", ""},
		{"--policy", ""}, {"--driver="}, {"--socket", "", "status"}, {"connect", "--directory", "", "host"},
		{"status", "--socket="},
	} {
		r := runCommand("", map[string]string{"COLLOID_DIR": t.TempDir()}, arguments...)
		r.expectError(t, exit.Usage, "is empty: set a value or omit the flag")
	}
}

// Covers: F8.
func TestLeaveReportsOrphanedInstances(t *testing.T) {
	d := newFake(t)
	d.status.Cell.State = "active"
	d.left = []api.LeftInstance{{Key: "spread.q", Slot: 1, PID: 4242}, {Key: "spread.\x1bq"}}
	r := d.run("", "cells", "leave", "--force")
	r.expectError(t, exit.Failed, "2 instances still run here", "q/1, process 4242: stop it with `kill 4242`")
	if r.output != "" || strings.Contains(r.errors, "\x1b") {
		t.Errorf("%q %q", r.output, r.errors)
	}

	d.left = nil
	d.status.Cell.State = "active"
	d.run("", "cells", "leave", "--force", "--abandon-volumes").expect(t, 0, "left the cluster\n")
	if want := fmt.Sprintf("09 %q", "\x00\x1e\x03"); !slices.Contains(d.requests, want) {
		t.Errorf("no request %s in %q", want, d.requests)
	}
}

func TestRejectedLeavePrintsNoProgress(t *testing.T) {
	d := newFake(t)
	d.status.Cell.State = "active"
	d.refuse[api.CodeLeave] = refusal{api.ErrorPermission, "uid 5 has read-only access"}
	if r := d.run("", "cells", "leave"); r.exit != exit.Failed || strings.Count(r.errors, "\n") != 2 || strings.Contains(r.errors, "leaving") {
		t.Errorf("exit %d, %q", r.exit, r.errors)
	}

	delete(d.refuse, api.CodeLeave)
	d.run("", "cells", "leave", "--force", "--drain", "5s").expect(t, 0, "left the cluster\n")
	if !slices.Contains(d.requests, `09 "\x00\x05\x01"`) {
		t.Errorf("requests %q", d.requests)
	}
}
