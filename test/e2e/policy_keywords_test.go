package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
)

func TestRepeatedPolicyKeywordIsRefusedWithBothPositions(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	directory, err := programs()
	if err != nil {
		t.Fatal(err)
	}

	for helper, text := range map[string]string{
		"backup":   "every 1h\nevery 2h",
		"blockd":   "delete false\ndelete true",
		"bpfd":     "xdp false\nxdp true",
		"controld": "listen :1\nlisten :2",
		"edged":    "access_log false\naccess_log true",
		"gwd":      "router_id 192.0.2.1\nrouter_id 192.0.2.2",
		"mountd":   "sync_volumes false\nsync_volumes true",
		"runnerd":  "registry example.com { ca /a\nca /b }",
		"trust":    "on_stale stop\non_stale keep",
		"volumed":  "delete false\ndelete true",
	} {
		path := filepath.Join(t.TempDir(), helper+".policy")
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}

		output, err := exec.Command(filepath.Join(directory, "colloid"), "cluster", "policy", "check", path).CombinedOutput()
		namesBoth := strings.Contains(string(output), path+":1:") && strings.Contains(string(output), path+":2:")
		if err == nil || !namesBoth {
			t.Errorf("%s: %v: %s", helper, err, output)
		}
	}
}
