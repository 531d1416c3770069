package e2e

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/test/chaos"
)

// TestChaos runs the scenarios that are short and tolerate a busy machine. `make chaos` runs all of them.
// Not parallel: the disk writes of other tests can delay an fsync beyond Raft's election timeout.
// Covers: F134, F157.
func TestChaos(t *testing.T) {
	testenv.Gate(t)
	if testing.Short() {
		t.Skip("starts real cells: not with -short")
	}

	testenv.Needs(t, testenv.Containers)
	binaries, err := programs()
	if err != nil {
		t.Fatal(err)
	}

	for name, full := range map[string]bool{
		"daemon-restart": false, "full-disk": false, "update-during-partition": false,
		"journal-corruption": true, "control-plane-outage": true,
	} {
		t.Run(name, func(t *testing.T) {
			if full {
				testenv.Full(t)
			}

			t.Parallel()
			testenv.Admit(t, testenv.Light)
			scenarios, err := chaos.Select(name)
			if err != nil {
				t.Fatal(err)
			}

			result := scenarios[0].Run(t.Context(), chaos.Options{Binaries: binaries, Timeout: 2 * waitTimeout, Log: t.Logf})
			if result.Verdict != chaos.Pass {
				t.Errorf("%+v", result)
			}
		})
	}
}

func TestLabCommands(t *testing.T) {
	testenv.Full(t)
	testenv.Needs(t, testenv.Containers)
	t.Parallel()
	binaries, err := programs()
	if err != nil {
		t.Fatal(err)
	}

	testenv.Admit(t, testenv.Light)

	// t.TempDir is not accessible to the daemons' users.
	directory, err := os.MkdirTemp("", "lab")
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(directory)

	err = errors.Join(os.Chmod(directory, 0o755), testenv.Build(directory, "./cmd/colloid-lab"))
	if err != nil {
		t.Fatal(err)
	}

	for _, step := range []struct {
		command string
		exit    int
		output  string
	}{
		{"up --cells 2", 0, "cell-2 .* running"},
		{"up", 1, "already exists"},
		{"kill 1 3", 1, "unknown cell"},
		{"kill 2", 0, ""},
		{"pause 1", 0, ""},
		{"partition cell-2", 0, ""},
		{"status", 0, "paused\n.*killed, partitioned"},
		{"heal", 0, ""},
		{"start 2", 0, ""},
		{"status", 0, "running\n.*running\n"},
		{"colloid 1 cells", 0, "cell-2"},
		{"client ip link", 0, "switch"},
		{"down", 0, ""},
		{"status", 1, "no lab"},
	} {
		command := exec.Command(filepath.Join(directory, "colloid-lab"),
			append([]string{"--bin", binaries}, strings.Fields(step.command)...)...)
		command.Env = append(os.Environ(), "TMPDIR="+directory)
		output, err := command.CombinedOutput()
		if command.ProcessState.ExitCode() != step.exit || !regexp.MustCompile(step.output).Match(output) {
			t.Errorf("%s: %v\n%s", step.command, err, output)
		}
	}
}
