package cli

import (
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/internal/trust"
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

func TestRevokeNeedsTheIDOfARebuiltHost(t *testing.T) {
	const old, rebuilt = "00000000000000b1", "00000000000000b2"
	d := newFake(t)
	d.status.Cells = []api.CellInfo{
		{ID: old, Hostname: "n2", State: "gone", Revoked: true}, {ID: rebuilt, Hostname: "n2", State: "alive"},
	}
	d.run("", "cells", "revoke", "n2").expectError(t, ExitUsage, old, rebuilt)
	d.run("", "cells", "revoke", rebuilt).expectError(t, 0)
	d.run("", "cells", "revoke", "00000000000000b3").expectError(t, 0, "no member")
}

func TestAdmissionsAreReported(t *testing.T) {
	const unadmitted, absent, revoked = "00000000000000b1", "00000000000000b2", "00000000000000b3"
	d := newFake(t)
	d.status.Cells = []api.CellInfo{{ID: ownActor, State: "alive"}, {ID: unadmitted, State: "alive"}}
	d.trust.Root, d.trust.Heads = trust.Key{1}, map[string][]*trust.Statement{}
	for _, subject := range []string{"admit." + ownActor, "admit." + absent, "admit." + revoked, "revoke." + revoked} {
		d.trust.Heads[subject] = []*trust.Statement{{Subject: subject}}
	}
	if r := d.run("", "key", "rotate"); !strings.Contains(r.errors, unadmitted) || strings.Contains(r.errors, ownActor) {
		t.Errorf("key rotate: %+v", r)
	}
	if r := d.run("", "trust", "show"); !strings.Contains(r.output, absent) || strings.Contains(r.output, revoked) {
		t.Errorf("trust show: %+v", r)
	}
}

func TestRootKeyNeedsANewFileInAnExistingDirectory(t *testing.T) {
	directory := t.TempDir()
	for i, name := range []string{"key", "key", "missing/key"} {
		if _, err := createRootKey(filepath.Join(directory, name)); (err == nil) != (i == 0) {
			t.Errorf("step %d, %s: %v", i, name, err)
		}
	}
}
