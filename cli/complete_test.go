package cli

import (
	"slices"
	"strings"
	"testing"

	"colloid.net/ipc/api"
)

// Completion offers cells, workloads or replicas, never file names.
func TestArgumentCompletion(t *testing.T) {
	d := newFake(t)
	d.status.Cells = []api.CellInfo{{ID: "a1b2c3d4e5f60718"}}
	d.status.Workloads = []api.WorkloadStatus{{Key: "spread.web", Instances: []api.InstanceInfo{{Slot: 0}, {Slot: 1}}}}
	for line, want := range map[string][]string{
		"cells drain":    {"a1b2c3d4e5f60718"},
		"cells uncordon": {"a1b2c3d4e5f60718"},
		"cells forget":   {"a1b2c3d4e5f60718"},
		"top":            {"web"},
		"logs":           {"web", "web/0", "web/1"},
		"exec":           {"web/0", "web/1"},
	} {
		words := strings.Fields("__complete " + line)
		r := d.run("", append(words, want[0][:1])...)
		got := strings.Fields(r.output)
		if !slices.Equal(got, append(want, ":4")) { // 4 is ShellCompDirectiveNoFileComp
			t.Errorf("%s: %q, want %q", line, got, want)
		}
		if r := d.run("", append(words, "x", "")...); line != "exec" && strings.TrimSpace(r.output) != ":4" {
			t.Errorf("%s with an argument: %q", line, r.output)
		}
	}
}
