package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"colloid.net/cli/client/paths"
	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

// A cluster that was started with a bare `colloid` has no context.
func TestAdvisedPolicyCommandWorksWithoutAContext(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{Cells: 2, Named: true}, nil)
	low := n.file(n.idle("spread low", 0, "port 80:80", "health none"))
	n.prints(0, "colloid cluster policy add runnerd 'port_min 80'", "apply", "-f", low)

	// The socket alone does not say which file the cell reads.
	n.prints(2, "runnerd.policy on each host:\n    port_min 80", "cluster", "policy", "add", "runnerd", "port_min 80")

	add := func(cell *cluster.Cell, statement string) (string, error) {
		command := exec.Command(n.Program("colloid"), "cluster", "policy", "add", "runnerd", statement)
		command.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + t.TempDir(), "COLLOID_DIR=" + cell.Directory}
		output, err := command.CombinedOutput()
		return string(output), err
	}
	if output, err := add(n.Cells[0], "port_min many"); err == nil || !strings.Contains(output, "no host was changed") {
		t.Errorf("an invalid statement: %v\n%s", err, output)
	}
	for i, cell := range n.Cells {
		if output, err := add(cell, "port_min 80"); err != nil || !strings.Contains(output, "repeat the command on "+n.Cells[1-i].Name) {
			t.Fatalf("%v\n%s", err, output)
		}
	}

	n.service(n.Cells[0], "low", 1)
}

// After `make install`, the helpers have no accounts.
func TestPolicyWithSecretsNeedsNoPackage(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{Cells: 1, Helpers: []string{"notifyd"}}, nil)
	cell := n.Cells[0]

	command := exec.Command(n.Program("colloid"), "cluster", "policy", "add", "notifyd", "webhook json http://127.0.0.1:1/hunter2")
	command.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + t.TempDir(), "COLLOID_DIR=" + cell.Directory}
	if output, err := command.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}

	// The helper can read the file, and other users cannot.
	n.eventually("notifyd to load its policy", func() error {
		journal, err := os.ReadFile(filepath.Join(cell.Directory, "notifyd", "audit.log"))
		if !strings.Contains(string(journal), "loaded") {
			return fmt.Errorf("the journal has %q: %v", journal, err)
		}
		return nil
	})
	info, err := os.Stat(filepath.Join(cell.Directory, paths.PolicyLinks, "notifyd"))
	if err != nil || info.Mode().Perm() != 0o640 {
		t.Errorf("the policy is %v: %v", info, err)
	}
}

// Docker Compose would delete the named volume, and keep the directory. Here both are in one group.
func TestAdviceOfDownKeepsADirectorysData(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()
	hosts := startThreeHosts(t)

	var running sync.WaitGroup
	for _, kind := range []string{"sync", "snapshot"} {
		use := func(t *testing.T) {
			f := hosts.within(t)
			f.write(kind+"/data/large", "first day")
			f.write(kind+"/compose.yaml", fmt.Sprintf(dataProject, f.n.in("idle:1"), `"cache:/cache"`, kind)+"volumes: {cache: {}}\n")

			here := "cd " + kind + "; "
			f.shell(here + "colloid up -d --wait; colloid exec -T app sh -c 'echo today >/data/large; echo old >/cache/entry'")
			refusal := f.expect(2, here+"colloid down -v --yes", "nothing was changed")
			f.shell(here + adviceIn(t, refusal, "--only"))

			f.shell(here + "colloid up -d --wait")
			if got := f.shell(here + "colloid exec -T app sh -c 'cat /data/large; ls -A /cache' 2>/dev/null"); got != "today\n" {
				t.Errorf("the volumes have %q", got)
			}
		}
		running.Go(func() { t.Run(kind, use) })
	}
	running.Wait()
}
