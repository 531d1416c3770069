package cli_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

// malformedAddresses resemble valid addresses closely enough to fool a lenient parser.
var malformedAddresses = []string{"[::1", "::1]", "[[::1]]", "]::1[", "[192.0.2.1]", "[192.0.2.1]:1", "192.0.2.1]", "[::1]9", "[::1]:9:9", "[::1]]:9",
	"[::1 ]", "::1%", "[fe80::1%a]b]:9", "::ffff:192.0.2.1%e", "192.0.2.1:", "192.0.2.1:0", "192.0.2.1:+9", "192.0.2.1:09", "192.0.2.1:65536"}

func TestMalformedAddressesAreRejected(t *testing.T) {
	names := []string{"a..b", ".a", "a%b", "192.0.2.256", "192.0.2.01", "192.0.2", "0x7f.1", "3221225985", "0.0.0.0", "::", "224.0.0.1", "[ff02::1]:9"}
	for _, text := range append(names, malformedAddresses...) {
		for _, arguments := range [][]string{{"connect", text}, {"--join", text}} {
			clitest.Run("", map[string]string{"COLLOID_DIR": t.TempDir(), "COLLOID_LIBEXEC": fakePrograms(t)}, arguments...).
				ExpectError(t, exit.Usage, text)
		}
	}

	for _, text := range malformedAddresses {
		for _, flag := range []string{"--bind", "--advertise"} {
			clitest.Run("", map[string]string{"COLLOID_DIR": t.TempDir(), "COLLOID_LIBEXEC": fakePrograms(t)}, flag, text).
				ExpectError(t, exit.Usage, flag, text)
		}
	}

	d := clitest.New(t)
	d.Run("", "connect", "[::1").ExpectError(t, exit.Usage, "the bracket is not closed")
	d.Run("", "connect", "[::1#SECRET").ExpectError(t, exit.Usage, "the bracket is not closed")
	if r := d.Run("", "connect", "[::1#SECRET"); strings.Contains(r.Errors, "SECRET") || len(d.Commands()) > 0 {
		t.Errorf("%q, requests %q", r.Errors, d.Commands())
	}
}

func TestNoDaemonIsExplained(t *testing.T) {
	dir := t.TempDir()
	clitest.Run("", map[string]string{"COLLOID_DIR": dir}, "status").
		ExpectError(t, exit.Unreachable, filepath.Join(dir, "run", "colloid.sock"),
			"colloid init", "colloid context set", "start it with `colloid`")
	clitest.Run("", nil, "--socket", filepath.Join(dir, "x"), "status").ExpectError(t, exit.Unreachable, "/x")

	dead := filepath.Join(dir, "dead")
	if err := os.WriteFile(dead, nil, 0o600); err != nil {
		t.Fatal(err)
	}

	clitest.Run("", nil, "--socket", dead, "status").ExpectError(t, exit.Unreachable, "/dead")
}

func TestUsageErrors(t *testing.T) {
	for _, arguments := range [][]string{{"nonsense"}, {"apply"}, {"apply", "-f"}, {"get"}, {"status", "--nope"},
		{"resolve", "a", "b"}, {"connect", "a b"}} {
		r := clitest.Run("", nil, arguments...)
		if r.Exit != exit.Usage || !strings.HasPrefix(r.Errors, "colloid: ") {
			t.Errorf("%q: exit %d, errors %q", arguments, r.Exit, r.Errors)
		}
	}
}

func TestHelpExitCodesAndCompletion(t *testing.T) {
	if r := clitest.Run("", nil, "help", "exit-codes"); r.Exit != 0 || !strings.Contains(r.Output, "the daemon is unreachable") {
		t.Errorf("exit %d, output %q", r.Exit, r.Output)
	}

	for _, shell := range []string{"bash", "zsh", "fish"} {
		if r := clitest.Run("", nil, "completion", shell); r.Exit != 0 || !strings.Contains(r.Output, "colloid") {
			t.Errorf("%s: exit %d", shell, r.Exit)
		}
	}

	for _, arguments := range [][]string{{"help", "nope"}, {"help", "apply", "--nope"}, {"completion", "tcsh"}} {
		if r := clitest.Run("", nil, arguments...); r.Exit != exit.Usage || r.Output != "" {
			t.Errorf("%q: exit %d, output %.60q", arguments, r.Exit, r.Output)
		}
	}

	for _, arguments := range [][]string{{"help"}, {"help", "apply"}, {"completion"}, {"completion", "bash", "--help"}} {
		if r := clitest.Run("", nil, arguments...); r.Exit != 0 || r.Output == "" {
			t.Errorf("%q: exit %d, errors %q", arguments, r.Exit, r.Errors)
		}
	}

	d := clitest.New(t)
	d.Hold(clitest.Web2)
	if r := d.Run("", "__complete", "get", "w"); !strings.HasPrefix(r.Output, "web\n") {
		t.Errorf("completion of keys: %q", r.Output)
	}
}

func TestVersion(t *testing.T) {
	d := clitest.New(t)
	d.Status.Cell.State = "active"
	if r := d.Run("", "version"); r.Exit != 0 || !strings.Contains(r.Output, "meshd test, cell "+clitest.LocalCell+", active") {
		t.Errorf("exit %d, output %q", r.Exit, r.Output)
	}
	if r := d.Run("", "version", "-o", "json"); !strings.Contains(r.Output, `"daemon": {`) {
		t.Errorf("output %q", r.Output)
	}
	if r := clitest.Run("", map[string]string{"COLLOID_SOCKET": "/nonexistent"}, "version"); r.Exit != 0 ||
		!strings.Contains(r.Output, "meshd not running") {
		t.Errorf("without a daemon: exit %d, output %q", r.Exit, r.Output)
	}

	// A daemon that returns an error is not reported as "not running".
	d.Refuse[api.CodeHello] = clitest.Refusal(1, "too busy")
	if r := d.Run("", "version"); r.Exit != 0 || !strings.Contains(r.Output, "meshd version unavailable: ") {
		t.Errorf("a daemon that does not answer: exit %d, output %q", r.Exit, r.Output)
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
		r := clitest.Run("", map[string]string{"COLLOID_DIR": t.TempDir(), "COLLOID_LIBEXEC": fakePrograms(t)}, flags...)
		r.ExpectError(t, exit.Usage, want)
	}
}

// An empty flag value usually comes from an unset shell variable.
func TestEmptyOptionsAreRefused(t *testing.T) {
	for _, arguments := range [][]string{
		{"--directory", ""}, {"--directory="}, {"--bind", ""}, {"--join", ""}, {"--advertise="}, {"--label", ""},
		{"--policy", ""}, {"--driver="}, {"--socket", "", "status"}, {"connect", "--directory", "", "host"},
		{"status", "--socket="},
	} {
		r := clitest.Run("", map[string]string{"COLLOID_DIR": t.TempDir()}, arguments...)
		r.ExpectError(t, exit.Usage, "is empty: set a value or omit the flag")
	}
}
