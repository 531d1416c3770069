package shim_test

import (
	"bufio"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/runnerd/shim"
)

// Two runnerds that share a PID namespace but not their mounts may use the same state path. Neither may adopt the
// other's instances.
// Covers: F134.
func TestShimsOfAnotherMountNamespaceAreNotFound(t *testing.T) {
	testenv.Needs(t, testenv.Mounts)

	state, scripts := t.TempDir(), t.TempDir()

	// Name the script so that the process's first argument looks like a shim's.
	err := os.WriteFile(filepath.Join(scripts, shim.ArgumentShim), []byte(
		"test -z \"$1\" || { mount --make-rprivate / && mount -t tmpfs none \"$1\"; } || exit 1\necho ready\nread end\n"), 0o600)
	if err != nil {
		t.Fatal(err)
	}

	start := func(mounted string, flags uintptr) (end func()) {
		c := exec.Command("/bin/sh", shim.ArgumentShim, mounted)
		c.Dir, c.Env = scripts, []string{"PATH=" + os.Getenv("PATH"), "COLLOID_INSTANCE=0:0:" + state + "/instances/one"}
		c.SysProcAttr = &syscall.SysProcAttr{Cloneflags: flags}
		in, _ := c.StdinPipe()

		out, _ := c.StdoutPipe()
		if err := c.Start(); err != nil {
			t.Skipf("no mount namespace here: %v", err)
		}

		end = sync.OnceFunc(func() { in.Close(); _ = c.Wait() })
		t.Cleanup(end)
		if line, _ := bufio.NewReader(out).ReadString('\n'); line != "ready\n" {
			t.Skipf("nothing can be mounted here: %q", line)
		}

		return end
	}

	other := start(state, syscall.CLONE_NEWNS)
	if found := shim.FindAll(state + "/instances"); len(found) != 0 {
		t.Fatalf("found another runnerd's shim: %+v", found)
	}

	start("", 0)
	if found := shim.FindAll(state + "/instances"); len(found) != 1 {
		t.Fatalf("found %d shims, want its own", len(found))
	}

	other() // its mount moves with the renamed directory
	// Both mount namespaces see the renamed directories.
	if err := os.Rename(state, state+".away"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(state + ".away") })
	if err := os.Mkdir(state, 0o700); err != nil {
		t.Fatal(err)
	}
	if found := shim.FindAll(state + "/instances"); len(found) != 1 {
		t.Fatalf("found %d shims after an exchange, want its own", len(found))
	}
}
