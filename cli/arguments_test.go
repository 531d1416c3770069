package cli_test

import (
	"encoding/json"
	"strings"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/ipc/operator"
	"colloid.net/test/clitest"
)

func TestWrongArgumentCountPrintsUsage(t *testing.T) {
	d := clitest.New(t)
	for arguments, want := range map[string]string{
		"get":                 "colloid get: got 0 arguments; usage: colloid get KEY",
		"get a b":             "colloid get: got 2 arguments; usage: colloid get KEY",
		"cluster export web":  "colloid cluster export: got 1 argument; usage: colloid cluster export [flags]",
		"rollback a 1 2":      "usage: colloid rollback [PROJECT",
		"image rm":            "usage: colloid images rm IMAGE",
		"wasm nosuch":         `unknown command "nosuch" for "colloid wasm"`,
		"connect a b --merge": "usage: colloid connect HOST",
	} {
		_, errors, code := d.Words(strings.Fields(arguments)...)
		if code != exit.Usage || !strings.Contains(errors, want) {
			t.Errorf("%s: exit %d, %q lacks %q", arguments, code, errors, want)
		}
	}
}

func TestBeginnersMistakesAreExplained(t *testing.T) {
	d := clitest.New(t)
	for arguments, want := range map[string]string{
		"apply --wait --dry-run":                 "--dry-run cannot be combined with --wait",
		"cells drain a -d --timeout 0":           "--detach cannot be combined with --timeout",
		"cells add root@host2":                   "colloid init",
		"cluster policy add runnerd port_min 25": "in quotes",
	} {
		d.Run("", strings.Fields(arguments)...).ExpectError(t, exit.Usage, want)
	}
}

// A workload name may start with a hyphen.
func TestTwoHyphensEndTheFlags(t *testing.T) {
	d := clitest.New(t)
	d.Run(clitest.Web2, "apply", "-f", "-")
	for arguments, want := range map[string]string{
		"get -- -a":              "workload -a not found",
		"delete -- -a":           "workload -a not found",
		"explain -- -a":          "-a",
		"resolve --take 1 -- -a": "workload -a not found",
		"releases status -- -a":  "-a",
		"rollback -- -a":         "-a",
		"releases -- -a":         "-a",
		"logs -- -a":             "-a",
		"top --once -- -a":       "-a",
		"exec -- -a/0 -- true":   "-a",
		"cp -- -a/0:/x /tmp":     "-a",
		"cells forget -- -a":     "-a",
		"cells drain -- -a":      "-a",
		"cells uncordon -- -a":   "-a",
		"image load -- -a":       "-a",
	} {
		_, errors, code := d.Words(strings.Fields(arguments)...)
		if code == exit.OK || strings.Contains(errors, "unknown shorthand flag") || strings.Contains(errors, "unknown flag") ||
			strings.Contains(errors, "; usage:") || !strings.Contains(errors, want) {
			t.Errorf("%s: exit %d, %q lacks %q", arguments, code, errors, want)
		}
	}
}

func TestNegativeTimeoutsAreRefused(t *testing.T) {
	d := clitest.New(t)
	for _, arguments := range []string{"cells drain cell --timeout -1s", "releases status web --wait --timeout -1s"} {
		_, errors, code := d.Words(strings.Fields(arguments)...)
		if code != exit.Usage || !strings.Contains(errors, `"--timeout" flag: expected a duration`) {
			t.Errorf("%s: exit %d, %q", arguments, code, errors)
		}
	}

	if len(d.Commands()) != 0 {
		t.Errorf("the daemon received unexpected requests: %q", d.Commands())
	}
}

// Covers: F84.
func TestUnknownImageDateIsOmitted(t *testing.T) {
	text, err := json.Marshal(operator.Image{Digest: "sha256:00"})
	if err != nil || strings.Contains(string(text), "0001-01-01") {
		t.Errorf("%s, %v", text, err)
	}
}

func TestNoDaemonErrorListsSocketPaths(t *testing.T) {
	d := clitest.New(t)
	missing := t.TempDir() + "/missing"
	_, errors, code := d.Words("--socket", missing, "status")
	if code != exit.Unreachable || !strings.Contains(errors, "(no socket at "+missing+")") {
		t.Errorf("exit %d, %q", code, errors)
	}
}

// Every command exits with 1 for a missing object and 2 for an invalid argument.
func TestNotFoundExitsWithStatusOne(t *testing.T) {
	d := clitest.New(t)
	d.Hold(clitest.Web2)
	for _, arguments := range []string{"get nothing", "get spread.nothing", "explain nothing", "delete nothing",
		"resolve nothing --take 1", "releases status nothing", "releases nothing", "rollback nothing",
		"rollback web 7", "cells drain nothing", "cells uncordon nothing", "cells forget nothing"} {
		if _, errors, code := d.Words(strings.Fields(arguments)...); code != exit.Failed || errors == "" {
			t.Errorf("%s: exit %d, %q", arguments, code, errors)
		}
	}

	for _, arguments := range []string{"get ?", "explain ?", "delete ?", "releases status ?", "get", "cells drain"} {
		if _, errors, code := d.Words(strings.Fields(arguments)...); code != exit.Usage || errors == "" {
			t.Errorf("%s: exit %d, %q", arguments, code, errors)
		}
	}
}

// Each error in a file or in --set is reported once, with its position, and nothing is written.
// Covers: F156.
func TestApplyErrorsIncludePosition(t *testing.T) {
	d := clitest.New(t)
	file := "spread web {\n  image a/b\n  env A ${A}\n}\n"
	for _, c := range []struct {
		file, arguments, want string
	}{
		{"", "apply -f /etc", "colloid: /etc is a directory, expected a file\n"},
		{file, "apply -f - --set A=1 --set B=2", "--set B: ${B} is not used in -"},
		{file, "apply --dry-run -f - --set A=1 --set B=2", "--set B: "},
		{"spread web {\n  image NGINX::\n}\n", "apply -f -", `-:2:3: image: invalid image reference "NGINX::"`},
		{"spread web {\n  image a/b\n  file /a from literal x\n  file /a/b from literal y\n}\n", "apply -f -", "-:1: web: "},
	} {
		r := d.Run(c.file, strings.Fields(c.arguments)...)
		if r.Exit != exit.Usage || !strings.Contains(r.Errors, c.want) || strings.Count(r.Errors, "read ") > 0 {
			t.Errorf("%s: exit %d, %q, want %q", c.arguments, r.Exit, r.Errors, c.want)
		}
	}

	if d.Writes != 0 {
		t.Errorf("%d writes", d.Writes)
	}

	d.Run(file, "apply", "-f", "-", "--set", "A=1").Expect(t, 0, "web created\n")
}
