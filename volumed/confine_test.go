package volumed

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
)

func TestConfinedProcessReachesOnlyItsOwnDirectory(t *testing.T) {
	root := os.Getenv("CONFINE_ROOT")
	if root == "" { // Landlock cannot be lifted, so the checks run in a child
		child := exec.Command(os.Args[0], "-test.v", "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), "CONFINE_ROOT="+t.TempDir())
		output, err := child.CombinedOutput()
		if err != nil {
			t.Fatalf("%v\n%s", err, output)
		} else if strings.Contains(string(output), "--- SKIP") {
			t.Skip("Landlock is not available")
		}

		return
	}

	write := func(name string) error { return os.WriteFile(root+name, nil, 0o666) }
	read := func(name string) error { _, err := os.ReadFile(root + name); return err }
	for _, name := range []string{"/volumed", "/meshd", "/etc"} {
		if err := os.Mkdir(root+name, 0o777); err != nil || write(name+"/file") != nil {
			t.Fatal("cannot create", name)
		}
	}

	if err := write("/etc/backup.policy"); err != nil {
		t.Fatal(err)
	}

	listener, err := net.Listen("unix", root+"/meshd/s")
	if err != nil {
		t.Fatal(err)
	}

	if confined, err := Confine(root+"/volumed", root+"/etc/file"); err != nil {
		t.Fatal(err)
	} else if !confined {
		t.Skip()
	}

	if write("/volumed/file") != nil || read("/etc/file") != nil {
		t.Error("its own files are out of reach")
	}
	if read("/meshd/file") == nil || write("/meshd/new") == nil || write("/etc/file") == nil {
		t.Error("it reaches other files")
	}
	if read("/etc/backup.policy") == nil {
		t.Error("it reads the policy of another helper")
	}

	version, _, _ := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, 0, 0, unix.LANDLOCK_CREATE_RULESET_VERSION)
	if _, err := net.Dial("unix", listener.Addr().String()); err == nil && version >= 9 {
		t.Error("it reaches another daemon's socket")
	}
}

func TestNewPolicyFileEndsTheProcess(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	policy := filepath.Join(t.TempDir(), "volumed.policy")
	ctx := UntilReplaced(t.Context(), policy)
	if err := os.WriteFile(policy, nil, 0o600); err != nil {
		t.Fatal(err)
	}

	<-ctx.Done()
}
