package workloads

import (
	"strings"
	"testing"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/host"
	"colloid.net/cli/instances"
)

// FuzzWords checks that command-line arguments either round-trip or fail with a one-line error.
func FuzzWords(f *testing.F) {
	for _, text := range []string{"host", "host:1#k", "[::1]:1", "#", ":", "10m", "2026-01-02T15:04:05Z", "web/2", "web@a", "web/02",
		"192.0.2.1", ":9", "a=b", "\n", "-1h", "[", "host:", "[::1", "::1%\n"} {
		f.Add(text)
	}

	f.Fuzz(func(t *testing.T, text string) {
		if target, err := host.ParseTarget(text); err != nil && !isOneMessage(err) {
			t.Fatalf("%q: %q", text, err)
		} else if err == nil {
			if again, err := host.ParseTarget(target.String()); err != nil || again != target {
				t.Fatalf("%q became %+v, and %q that %+v, %v", text, target, target, again, err)
			}
		}

		now := time.Unix(1_800_000_000, 0)
		if since, err := instances.ParseSince(text, now); err == nil && since <= 0 || err != nil && (since != 0 || !isOneMessage(err)) {
			t.Fatalf("%q is %d, %v", text, since, err)
		}

		if r, err := client.ParseReference(text); err != nil && !isOneMessage(err) {
			t.Fatalf("%q: %q", text, err)
		} else if err == nil && (r.Index < -1 || r.Index >= 0 && r.Cell != "") {
			t.Fatalf("%q became %+v", text, r)
		}

		if endpoint, err := host.ParseEndpoint("--bind", text); err != nil && !isOneMessage(err) {
			t.Fatalf("%q: %q", text, err)
		} else if err == nil {
			if again, err := host.ParseEndpoint("--bind", endpoint.String()); err != nil || again != endpoint || again.Port() == 0 {
				t.Fatalf("%q became %v, and that %v, %v", text, endpoint, again, err)
			}
		}

		if variables, err := parseVariables([]string{text, "a=b"}); err != nil && (variables != nil || !isOneMessage(err)) ||
			err == nil && len(variables) != 2 {
			t.Fatalf("%q: %v, %v", text, variables, err)
		}
	})
}

// isOneMessage reports whether err is a single printable message.
func isOneMessage(err error) bool {
	isControl := func(r rune) bool { return r < ' ' }
	return err != nil && err.Error() != "" && !strings.ContainsFunc(strings.ReplaceAll(err.Error(), "\n  ", ""), isControl)
}
