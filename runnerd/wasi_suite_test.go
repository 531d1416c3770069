package runnerd_test

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/fence"
	"colloid.net/runnerd/runnerdtest"
	"colloid.net/runnerd/shim"
)

// TestOfficialWASISuite runs the preview 1 tests of github.com/WebAssembly/wasi-testsuite in real workers.
// COLLOID_WASI_SUITE must name a checkout of its branch prod/testsuite-base.
func TestOfficialWASISuite(t *testing.T) {
	testenv.Suite(t, "soak")
	const plainWazero = 58
	modules, _ := filepath.Glob(os.Getenv("COLLOID_WASI_SUITE") + "/tests/*/testsuite/wasm32-wasip1/*.wasm")
	if len(modules) == 0 || !testenv.Has(testenv.Containers) {
		t.Skip("needs root and COLLOID_WASI_SUITE")
	}

	h := newHost(t)
	runnerdtest.ServeVolumes(t, h.directory)
	h.worker = runnerdtest.Static(t)
	h.replacePolicy("instances 1024\nwasm { module " + strings.Join(modules, " ") + " }\n")
	client := runnerdtest.Attach(t, h.open())

	passed := 0
	for n, path := range modules {
		if err := runWASITest(h, client, fmt.Sprint("stateful.t", n), path); err != nil {
			t.Logf("%s: %v", filepath.Base(path), err)
		} else {
			passed++
		}
	}

	t.Logf("%d of %d pass", passed, len(modules))
	if passed < plainWazero {
		t.Errorf("plain wazero passes %d", plainWazero)
	}
}

func runWASITest(h *host, client *runnerdtest.Client, key, path string) error {
	var want struct {
		Args         []string
		Env          map[string]string
		Root, Stdout string
		ExitCode     int32 `json:"exit_code"`
	}

	binary, err := os.ReadFile(path)
	if text, absent := os.ReadFile(strings.TrimSuffix(path, "wasm") + "json"); absent == nil {
		err = errors.Join(err, json.Unmarshal(text, &want))
	}

	spec := &workload.Spec{
		Runtime: workload.RuntimeWasm, Stateful: true, Image: "file://" + path, ImageDigest: sha256.Sum256(binary),
		Capabilities: workload.CapabilitiesKnown, Restart: workload.RestartNever, Arguments: want.Args,
	}

	for _, name := range slices.Sorted(maps.Keys(want.Env)) {
		spec.Environment = append(spec.Environment, name+"="+want.Env[name])
	}

	if want.Root != "" {
		spec.Volumes = []workload.Volume{{Name: "data", MountPath: "/"}}
		volume := fence.LiveDirectory(filepath.Join(h.directory, "../volumed"), spec.VolumeGroup(key, 0)) + "/data"
		err = errors.Join(err, os.CopyFS(volume, os.DirFS(filepath.Join(filepath.Dir(path), want.Root))),
			exec.Command("chmod", "-R", "a+rwX", volume).Run())
	}

	if err != nil {
		return err
	}

	id := client.Start(key, 0, spec)
	code := client.Await(id, exited).ExitCode
	output, _ := os.ReadFile(filepath.Join(h.directory, "instances", id.String(), shim.FileLog))
	if code != want.ExitCode || !strings.Contains(string(output), want.Stdout) {
		return fmt.Errorf("exit code %d: %.200q", code, output)
	}

	return nil
}
