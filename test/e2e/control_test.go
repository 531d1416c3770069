package e2e

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

// controlFixture runs commands on the first cell, which is not among the first members.
type controlFixture struct{ *trustFixture }

func TestControlPlane(t *testing.T) {
	testenv.Gate(t)
	withoutSignatures(t, "the control plane introduces them, which must restart nothing")
	t.Parallel()
	cells := startWith(t, cluster.Options{Cells: 4, Named: true, Helpers: []string{"controld"}})
	f := controlFixture{&trustFixture{&volumeFixture{fixture: cells}, t.TempDir()}}
	f.as("admin")
	f.deploy("one")
	f.withoutRestart(func() { f.must(f.EnableControl(t.Context(), f.Cells[1:]...)) })
	f.ok("cluster", "control", "backup", f.path("backup"))
	f.write()
	f.withoutRestart(f.loseAndRestore)
	f.deploy("four")
	f.withoutRestart(f.changeMembersAndDisable)
	f.deploy("five")
}

// deploy changes two workloads with one command.
func (f controlFixture) deploy(secret string) {
	f.t.Helper()
	f.must(os.WriteFile(f.path("secret"), []byte(secret), 0o600))
	common := fmt.Sprintf("process %s; stop_grace 1s; secret A from file %s", f.Program("hello"), f.path("secret"))
	f.applyText("spread hello { %s; port %d; replicas 1 }\nspread idle { %[1]s; replicas 0 }", common, f.port)

	f.wait("the new instance to replace the previous one", func(context.Context) error {
		if all := fmt.Sprint(f.processes()); strings.Count(all, "COLLOID_WORKLOAD=") != 1 || !strings.Contains(all, "A="+secret) {
			return fmt.Errorf("running: %s", all)
		}
		return nil
	})

	f.answers(f.Cells[0], 1)
}

func (f controlFixture) withoutRestart(change func()) {
	f.t.Helper()
	before := fmt.Sprint(f.processes())
	spec := f.run(f.Cells[0], 0, "get", "hello")
	change()
	f.answers(f.Cells[0], 1)
	if after := fmt.Sprint(f.processes()); after != before || f.run(f.Cells[0], 0, "get", "hello") != spec {
		f.t.Fatalf("the workload changed or restarted: %s became %s", before, after)
	}
}

func (f controlFixture) stateIndex() uint64 {
	status, err := f.Cells[0].Status(f.t.Context())
	f.must(err)
	return status.Control.Index
}

func (f controlFixture) asRoot(arguments ...string) {
	f.t.Helper()
	f.ok(append(arguments, "--root-key", f.RootKey())...)
}

func (f controlFixture) write() {
	before := f.stateIndex()
	if f.deploy("two"); f.stateIndex() != before+1 {
		f.t.Fatalf("one apply moved the index from %d to %d", before, f.stateIndex())
	}

	results := make(chan cluster.Result)
	for _, cell := range f.Cells {
		file := f.file(fmt.Sprintf("spread idle { process %s; replicas 0; env EDITOR %s }", f.Program("hello"), cell.Name))
		go func() {
			result, _ := cell.Run(f.t.Context(), "apply", "-f", file)
			results <- result
		}()
	}

	won := uint64(0)
	for range f.Cells {
		if r := <-results; r.Exit == 0 {
			won++
		} else if r.Exit != 5 || !strings.Contains(r.Errors, "compare-and-set") || r.Output != "" {
			f.t.Errorf("concurrent edit: %+v", r)
		}
	}

	f.applyText("spread idle { process %s; replicas 0; env RELEASE second }", f.Program("hello"))
	f.ok("rollback", "idle", "1", "--yes")
	f.ok("delete", "idle")
	if won == 0 || f.stateIndex() != before+won+4 {
		f.t.Fatalf("%d concurrent edits succeeded, and the index moved from %d to %d", won, before, f.stateIndex())
	}
}

func (f controlFixture) loseAndRestore() {
	first, before := f.Cells[0], f.stateIndex()
	f.must(f.StopControld(f.t.Context(), f.Cells[2:]...), f.StartControld(f.t.Context(), first))
	f.fails(first, 1, "no quorum", "delete", "hello")
	f.fails(first, 3, "no quorum", "cluster", "control", "status")
	idle := slices.DeleteFunc(slices.Clone(f.Cells), func(c *cluster.Cell) bool { return len(c.Running("hello")) > 0 })
	f.ok("cells", "drain", idle[0].Name)
	f.ok("cells", "uncordon", idle[0].Name)
	f.ok("cells", "revoke", f.strangerID())
	f.ok("trust", "freeze")

	text, err := os.ReadFile(f.path("backup"))
	f.must(err, os.WriteFile(f.path("altered"), []byte(strings.Replace(string(text), `"body":"eyJ`, `"body":"eyK`, 1)), 0o600))
	f.fails(first, 2, "altered after", "cluster", "control", "restore", f.path("altered"), first.Name, "--root-key", f.RootKey())
	f.fails(first, 0, "no quorum", "cluster", "control", "backup", f.path("survivor"))
	f.fails(first, 1, "ledger entries", "cluster", "control", "restore", f.path("backup"), first.Name, "--root-key", f.RootKey())
	f.asRoot("cluster", "control", "restore", f.path("backup"), first.Name, "--force") // under load, cells may suspect each other
	f.must(f.StartControld(f.t.Context(), f.Cells...), f.WaitBundle(f.t.Context()))
	if f.stateIndex() <= before {
		f.t.Errorf("the index went from %d to %d", before, f.stateIndex())
	}

	f.fails(first, 1, "not found", "get", "idle") // deleted after the backup
	f.fails(first, 1, "frozen", "restart", "hello")
	f.ok("trust", "unfreeze")
}

// strangerID admits a cell that never joins.
func (f controlFixture) strangerID() string {
	const id = "0123456789abcdef"
	f.ok("trust", "admit", strings.Repeat(id, 4))
	return id
}

func (f controlFixture) changeMembersAndDisable() {
	f.asRoot("cluster", "control", "add", f.Cells[1].Name, f.Cells[2].Name)
	f.asRoot("cluster", "control", "remove", f.Cells[0].Name)
	leader, err := f.ControlLeader(f.t.Context())
	if f.must(err); !slices.Contains(f.Cells[1:3], leader) {
		f.t.Fatalf("%s leads", leader.Name)
	}

	f.applyText("spread idle { process %s; replicas 0; env RELEASE third }", f.Program("hello"))
	f.ok("trust", "freeze")
	f.asRoot("cluster", "control", "disable")
	f.must(f.StopControld(f.t.Context(), f.Cells...))
	f.ok("trust", "unfreeze")
}
