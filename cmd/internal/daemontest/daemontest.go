// Package daemontest tests a daemon's main function by re-executing the test binary.
package daemontest

import (
	"errors"
	"os"
	"os/exec"
	"strings"
	"testing"

	"colloid.net/ipc/launch"
)

const asProgram = "COLLOID_TEST_AS_PROGRAM"

// Main implements TestMain. It runs program if the binary was re-executed, and the tests otherwise.
func Main(m *testing.M, program func()) {
	if os.Getenv(asProgram) != "" {
		program()
		return
	}
	os.Exit(m.Run())
}

// CheckUsage checks that --help succeeds and that invalid arguments exit with the misconfiguration status.
func CheckUsage(t *testing.T) {
	t.Helper()
	for argument, want := range map[string]int{
		"--help": 0, "--nonsense": launch.ExitMisconfigured, "nonsense": launch.ExitMisconfigured,
	} {
		command := exec.CommandContext(t.Context(), "/proc/self/exe", argument)
		command.Env = append(os.Environ(), asProgram+"=1")
		output, err := command.CombinedOutput()
		var failed *exec.ExitError
		if err != nil && !errors.As(err, &failed) {
			t.Fatal(err)
		}

		got, text := command.ProcessState.ExitCode(), string(output)
		if got != want || want == 0 && (!strings.Contains(text, "-launcher-fd") || strings.Contains(text, "wrong")) {
			t.Errorf("%s: status %d, want %d: %s", argument, got, want, text)
		}
	}
}
