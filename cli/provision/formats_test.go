package provision

import (
	"fmt"
	"strings"
	"testing"

	"colloid.net/cli/output"
	"colloid.net/internal/version"
)

func TestReleaseOfAnEarlierFormat(t *testing.T) {
	directory := &release{version: "0.0.0+a", source: source{location: "dist"}}
	file := &release{version: "0.0.0+a", source: source{location: "colloid.deb", checksums: "sum"}}
	obstacles := checkFormat(1, "0 1", nil)

	for name, c := range map[string]struct {
		release     *release
		installed   string
		obstacle    error
		allowsOlder bool
		want        string
	}{
		"a downgrade":                 {directory, version.String(), nil, false, "--allow-downgrade"},
		"an allowed downgrade":        {directory, version.String(), nil, true, "<nil>"},
		"a host of an unknown format": {directory, "0.0.0+b", nil, false, "<nil>"},
		"two obstacles":               {directory, version.String(), obstacles, true, "in its directory.\n  Also, it cannot stand in"},
		"a single package":            {file, version.String(), nil, false, "<nil>"},
		"a package and an obstacle":   {file, version.String(), obstacles, true, "Pass the directory of its release"},
	} {
		err := (&upgrade{allowsOlder: c.allowsOlder}).checkEarlierFormat(c.release, c.installed, c.obstacle)
		if got := output.Message(fmt.Sprint(err)); !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
