package archtest

import (
	"go/ast"
	"slices"
	"testing"
)

// workloadWriters has each name through which a client can change a workload, and the packages or files that may use it.
var workloadWriters = map[string][]string{
	"NewWorkloadWriter": {"cli/deploy"},
	"DeleteStray":       {"cli/deploy"},
	"Atomically":        {"cli/deploy"},
	"WriteEdit":         {"cli/edits/sender.go"},
	"WriteRestoreStep":  {"cli/restore/cluster.go", "cli/docker/move"},

	// The relay passes requests on.
	"CodeSet":         {"cli/client/write.go", "cli/client/relay"},
	"CodeDelete":      {"cli/client/write.go", "cli/client/relay"},
	"CodeResolve":     {"cli/client/write.go", "cli/client/relay"},
	"CodeSignedWrite": {"cli/client/write.go", "cli/client/relay"},
	"PathCommit":      {"cli/client/transaction.go", "addons/controld"},

	// The commands about trust sign other subjects, or sign workloads again without changing them.
	"Draft":   {"cli/client", "cli/security", "cli/provision/join.go"},
	"Redraft": {"cli/security"},
}

// A command that wrote a workload by itself would skip the planner's guards.
func TestOnlyDeployChangesWorkloads(t *testing.T) {
	isUsed := map[string]bool{}
	for _, f := range loadTree(t) {
		if f.test || !belowAny(f.pkg, []string{"cli", "addons"}) {
			continue
		}

		for node := range ast.Preorder(f.syntax) {
			selector, isSelector := node.(*ast.SelectorExpr)
			if !isSelector || workloadWriters[selector.Sel.Name] == nil {
				continue
			}

			name := selector.Sel.Name
			isUsed[name] = true
			if allowed := workloadWriters[name]; !slices.Contains(allowed, f.pkg) && !slices.Contains(allowed, f.path) {
				t.Errorf("%s uses %s: give package deploy a goal instead", f.positions.Position(node.Pos()), name)
			}
		}
	}

	for name := range workloadWriters {
		if !isUsed[name] {
			t.Errorf("nothing uses %s any more: list what has replaced it", name)
		}
	}
}
