package host

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"colloid.net/cli/client"
)

func TestLauncherOptions(t *testing.T) {
	libexec := fakePrograms(t)
	a := &client.App{Errors: os.Stderr, Root: true,
		Variable: func(n string) string { return map[string]string{"COLLOID_LIBEXEC": libexec}[n] }}
	a.Cell = client.CellFlags{Directory: "/srv/c", Bind: "192.0.2.7", Joins: []string{"seed#K", "[2001:db8::1]:5"}, User: "1234"}
	a.Cell.Config = "/srv/etc"

	o, err := launcherOptions(a)
	if err != nil {
		t.Fatal(err)
	}

	want := "--directory /srv/c/meshd --socket /srv/c/run/colloid.sock --trust-policy /srv/etc/trust.policy " +
		"--bind 192.0.2.7:12421 --join seed --join [2001:db8::1]:5"
	if got := strings.Join(o.Meshd.Arguments, " "); !strings.HasPrefix(got, want+" --edge-uid ") {
		t.Errorf("meshd %s\nwant  %s", got, want)
	}
	if !slices.Equal(o.Meshd.Environment, []string{"COLLOID_JOIN_TOKEN=K"}) {
		t.Errorf("environment %q", o.Meshd.Environment)
	}

	c := o.Meshd.Confinement
	if c.Identity == nil || c.Identity.User != 1234 || !c.Bounded || len(c.Capabilities) != 0 || !c.NoNewPrivileges {
		t.Errorf("meshd's confinement is %+v", c)
	}
	if len(o.Helpers) != 1 || !o.Helpers[0].Confinement.Bounded || o.Helpers[0].Confinement.Identity != nil {
		t.Errorf("helpers %+v", o.Helpers)
	}

	for _, label := range []string{"rack", "rack=", "=a", "rack=a=b", "rack=a b", "rack=\x1b[31m"} {
		a.Cell.Labels = []string{"zone=eu-1", label}
		if _, err := launcherOptions(a); err == nil {
			t.Errorf("invalid label %q was accepted", label)
		}
	}

	a.Cell.Labels = nil
	a.Cell.Directory = "/srv/" + strings.Repeat("d", 100)
	if _, err := launcherOptions(a); err == nil {
		t.Error("accepted a directory whose socket path is too long")
	}

	a.Cell.Directory = "/srv/c"
	a.Cell.Joins = []string{"a#K", "b#L"}
	if _, err := launcherOptions(a); err == nil {
		t.Error("seeds of two clusters were accepted")
	}

	a.Root, a.Cell.Joins = false, nil
	if _, err := launcherOptions(a); err == nil {
		t.Error("--user was accepted without root")
	}
}

func TestParseEndpoint(t *testing.T) {
	for text, want := range map[string]string{
		"192.0.2.1": "192.0.2.1:12421", "192.0.2.1:9": "192.0.2.1:9", "2001:db8::1": "[2001:db8::1]:12421",
		"[2001:db8::1]:9": "[2001:db8::1]:9", ":9": "[::]:9", "::": "[::]:12421",
	} {
		if got, err := ParseEndpoint("--bind", text); err != nil || got.String() != want {
			t.Errorf("%q: %v, %v, want %v", text, got, err, want)
		}
	}

	for _, text := range []string{"", "host", "192.0.2.1:0", "192.0.2.1:70000", ":"} {
		if got, err := ParseEndpoint("--bind", text); err == nil {
			t.Errorf("%q was read as %v", text, got)
		}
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
