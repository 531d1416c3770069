package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/cmd/internal/daemontest"
	"colloid.net/internal/testenv"
	"colloid.net/ipc/launch"
)

func TestMain(m *testing.M) { daemontest.Main(m, main) }

func TestDaemonUsage(t *testing.T) { daemontest.CheckUsage(t) }

func TestABuildWithCgoNamesTheRemedy(t *testing.T) {
	testenv.AfterGate(t)
	if _, err := exec.LookPath("gcc"); err != nil {
		t.Skip("needs the Debian package gcc")
	}

	directory := t.TempDir()
	build := exec.CommandContext(t.Context(), "go", "build", "-buildvcs=false", "-o", directory, ".")
	build.Env = append(os.Environ(), "CGO_ENABLED=1")
	if output, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}

	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(pair[0])

	launcher := os.NewFile(uintptr(pair[1]), "launcher")
	defer launcher.Close()

	runnerd := exec.CommandContext(t.Context(), filepath.Join(directory, "runnerd"), "--launcher-fd", "3",
		"--directory", filepath.Join(directory, "state"), "--policy", filepath.Join(directory, "policy"))
	runnerd.ExtraFiles = []*os.File{launcher}
	output, err := runnerd.CombinedOutput()
	if runnerd.ProcessState.ExitCode() != launch.ExitMisconfigured || !strings.Contains(string(output), "CGO_ENABLED=0") {
		t.Errorf("%v: %s", err, output)
	}
}
