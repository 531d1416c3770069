package cli

import (
	"strings"
	"testing"

	"colloid.net/cli/exit"
)

// An unknown full key is reported as not found, rather than as deleted or not yet running.
func TestKeysThatDoNotExist(t *testing.T) {
	d := newFake(t)
	d.status = sampleStatus(d)
	for _, arguments := range []string{"logs spread.nothing", "logs -f spread.nothing", "logs spread.nothing/0", "exec spread.nothing/0 -- id",
		"cp spread.nothing/0:x x"} {
		r := d.run("", strings.Fields(arguments)...)
		if r.exit != exit.Failed || r.errors != "colloid: workload nothing not found\n  List the workloads with `colloid ps`.\n" {
			t.Errorf("%s: exit %d, %q", arguments, r.exit, r.errors)
		}
	}
}
