package archtest

import (
	"go/ast"
	"go/types"
	"strings"
	"testing"
)

// pollers lists the files of the CLI that repeat something at intervals, and why no session can do their waiting.
var pollers = map[string]string{
	"cli/provision/reboot.go":          "waits for DNS, for a host to boot, and for all hosts to agree",
	"cli/provision/visitor/visitor.go": "requests a site at intervals",
	"cli/update/room.go":               "watches the free space, which causes no event",
	"cli/update/verdict.go":            "requests pages at intervals, and watches a copy for a fixed time",
	"cli/cluster/connect.go":           "the daemon exits, and the session is busy with the request to leave",
	"cli/cluster/status.go":            "a display that refreshes",
	"cli/instances/top.go":             "a display that refreshes",
	"cli/workloads/events.go":          "a display that refreshes",
	"cli/provision/machine.go":         "a host that is being installed or restarted",
	"cli/docker/link/automatic.go":     "a daemon that has yet to start",
	"cli/live/boot.go":                 "mounts, and a daemon that has yet to start",
	"cli/deploy/hold.go":               "a heartbeat",
	"cli/volumes/pass.go":              "a heartbeat",
	"cli/security/audit.go":            "a file",
	"cli/security/control_epoch.go":    "a member of the control plane",
	"cli/volumes/transfer.go":          "repeats an interrupted download",
	"cli/deploy/view.go":               "round trips that several hosts must confirm",
}

func TestCommandsWaitForACellThroughAwait(t *testing.T) {
	for _, f := range loadTree(t) {
		if f.test || !strings.HasPrefix(f.path, "cli/") || pollers[f.path] != "" {
			continue
		}

		for node := range ast.Preorder(f.syntax) {
			selector, isSelector := node.(*ast.SelectorExpr)
			if !isSelector {
				continue
			}
			if name := types.ExprString(selector); name == "client.Poll" || name == "client.Retry" {
				t.Errorf("%s: use Session.Await instead of %s, or give the reason in pollers", f.positions.Position(node.Pos()), name)
			}
		}
	}
}
