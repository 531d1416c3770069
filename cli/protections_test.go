package cli

import (
	"strings"
	"testing"

	"colloid.net/ipc/api"
)

func TestRemovingTheLastBackupHostNeedsConfirmation(t *testing.T) {
	const other = "00000000000000b2"
	for _, c := range []struct {
		command, input  string
		providers       []string
		warns, proceeds bool
	}{
		{"cells forget two", "", []string{other}, true, false},
		{"cells forget two", "y\n", []string{other}, true, true},
		{"cells forget two --yes", "", []string{other}, true, true},
		{"cells forget two", "", []string{ownActor, other}, false, true},
		{"cells leave", "", []string{ownActor}, true, false},
	} {
		d := newFake(t)
		d.status = sampleStatus(d)
		d.status.Protections = []api.Protection{{Name: api.ProtectionBackups, Cells: c.providers}}

		r := d.run(c.input, strings.Fields(c.command)...)
		if strings.Contains(r.errors, "will have no backups") != c.warns || (r.exit == 0) != c.proceeds {
			t.Errorf("%+v: exit %d: %s", c, r.exit, r.errors)
		}
	}
}

func TestTurningOffLosslessFailoverNeedsConfirmation(t *testing.T) {
	const db = "stateful db { process /bin/db; volume data /data; replication sync; "
	for _, setting := range []string{"replication_factor 2", "no_failover true"} {
		d := newFake(t)
		d.hold(db + "}")

		r := d.run(db+setting+" }", "apply", "-f", "-")
		if r.exit == 0 || !strings.Contains(r.errors, "no longer fail over") {
			t.Errorf("%s: exit %d: %s", setting, r.exit, r.errors)
		}

		r = d.run(db+setting+" }", "apply", "-f", "-", "--yes")
		if r.exit != 0 || !strings.Contains(r.output, "updated") {
			t.Errorf("%s with --yes: exit %d: %s%s", setting, r.exit, r.output, r.errors)
		}
	}
}

func TestForgettingAVoterSaysWhatWillStop(t *testing.T) {
	d := newFake(t)
	d.status = sampleStatus(d)
	d.status.Volumes = []api.VolumeStatus{{Name: "db-0", Replication: api.ReplicationSync, Replicas: []api.VolumeReplica{
		{Cell: ownActor, Member: true, Voter: true, Reachable: true, Current: true},
		{Cell: "00000000000000b2", Member: true, Voter: true},
		{Cell: "00000000000000c3", Member: true, Voter: true, Reachable: true, Current: true},
	}}}

	r := d.run("", "cells", "forget", "two")
	if r.exit != 0 || !strings.Contains(r.errors, "db-0") || !strings.Contains(r.errors, "replication_factor") {
		t.Errorf("exit %d: %s", r.exit, r.errors)
	}
}
