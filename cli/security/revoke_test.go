package security

import (
	"os"
	"path/filepath"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/ipc/api"
)

func TestRevokeProtectsTheMajorityOfAVolume(t *testing.T) {
	volumes := []api.VolumeStatus{{Name: "db", Replicas: []api.VolumeReplica{
		{Cell: "up", Member: true, Reachable: true}, {Cell: "b", Member: true, Reachable: true}, {Cell: "down", Member: true},
	}}}
	for cell, want := range map[string]int{"up": 1, "down": 0, "unrelated": 0} {
		if got := volumesNeeding(volumes, cell); len(got) != want {
			t.Errorf("revoking %s endangers %v", cell, got)
		}
	}
}

func TestRootKeyNeedsANewFileInAnExistingDirectory(t *testing.T) {
	directory := t.TempDir()
	for i, name := range []string{"key", "key", "missing/key"} {
		if _, err := createRootKey(&client.App{Variable: os.Getenv}, filepath.Join(directory, name)); (err == nil) != (i == 0) {
			t.Errorf("step %d, %s: %v", i, name, err)
		}
	}
}
