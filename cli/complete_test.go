package cli_test

import (
	"slices"
	"strings"
	"testing"

	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

// Completion offers cells, workloads or replicas, never file names.
func TestArgumentCompletion(t *testing.T) {
	d := clitest.New(t)
	d.Status.Cells = []api.CellInfo{{ID: "a1b2c3d4e5f60718"}}
	d.Status.Workloads = []api.WorkloadStatus{{Key: "spread.web", Instances: []api.InstanceInfo{{Slot: 0}, {Slot: 1}}}}
	for line, want := range map[string][]string{
		"cells drain":    {"a1b2c3d4e5f60718"},
		"cells uncordon": {"a1b2c3d4e5f60718"},
		"cells forget":   {"a1b2c3d4e5f60718"},
		"top":            {"web"},
		"logs":           {"web", "web/0", "web/1"},
		"exec":           {"web/0", "web/1"},
	} {
		words := strings.Fields("__complete " + line)
		r := d.Run("", append(words, want[0][:1])...)
		got := strings.Fields(r.Output)
		if !slices.Equal(got, append(want, ":4")) { // 4 is ShellCompDirectiveNoFileComp
			t.Errorf("%s: %q, want %q", line, got, want)
		}
		if r := d.Run("", append(words, "x", "")...); line != "exec" && strings.TrimSpace(r.Output) != ":4" {
			t.Errorf("%s with an argument: %q", line, r.Output)
		}
	}
}

func TestFlagCompletion(t *testing.T) {
	for line, want := range map[string][]string{
		"__complete status -o":           {"text", "json", ":4"},
		"__completeNoDesc volumes -o":    {"text", "json", ":4"},
		"__complete wasm invoke -o":      {"raw", "hex", "json", ":4"},
		"__complete wasm invoke --clock": {":4"},
	} {
		r := clitest.Run("", nil, append(strings.Fields(line), "")...)
		if got := strings.Fields(r.Output); !slices.Equal(got, want) {
			t.Errorf("%s: %q, want %q", line, got, want)
		}
	}
}
