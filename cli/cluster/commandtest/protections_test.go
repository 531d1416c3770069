package commandtest

import (
	"strings"
	"testing"

	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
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
		{"cells forget two", "", []string{clitest.LocalCell, other}, false, true},
		{"cells leave", "", []string{clitest.LocalCell}, true, false},
	} {
		d := clitest.New(t)
		d.Status = d.SampleStatus()
		d.Status.Protections = []api.Protection{{Name: api.ProtectionBackups, Cells: c.providers}}

		r := d.Run(c.input, strings.Fields(c.command)...)
		if strings.Contains(r.Errors, "will have no backups") != c.warns || (r.Exit == 0) != c.proceeds {
			t.Errorf("%+v: exit %d: %s", c, r.Exit, r.Errors)
		}
	}
}

func TestTurningOffLosslessFailoverNeedsConfirmation(t *testing.T) {
	const db = "stateful db { process /bin/db; volume data /data; replication sync; "
	for _, setting := range []string{"replication_factor 2", "no_failover true"} {
		d := clitest.New(t)
		d.Hold(db + "}")

		r := d.Run(db+setting+" }", "apply", "-f", "-")
		if r.Exit == 0 || !strings.Contains(r.Errors, "no longer fail over") {
			t.Errorf("%s: exit %d: %s", setting, r.Exit, r.Errors)
		}

		r = d.Run(db+setting+" }", "apply", "-f", "-", "--yes")
		if r.Exit != 0 || !strings.Contains(r.Output, "updated") {
			t.Errorf("%s with --yes: exit %d: %s%s", setting, r.Exit, r.Output, r.Errors)
		}
	}
}

func TestForgettingAVoterSaysWhatWillStop(t *testing.T) {
	d := clitest.New(t)
	d.Status = d.SampleStatus()
	d.Status.Volumes = []api.VolumeStatus{{Name: "db-0", Replication: api.ReplicationSync, Replicas: []api.VolumeReplica{
		{Cell: clitest.LocalCell, Member: true, Voter: true, Reachable: true, Current: true},
		{Cell: "00000000000000b2", Member: true, Voter: true},
		{Cell: "00000000000000c3", Member: true, Voter: true, Reachable: true, Current: true},
	}}}

	r := d.Run("", "cells", "forget", "two")
	if r.Exit != 0 || !strings.Contains(r.Errors, "db-0") || !strings.Contains(r.Errors, "add a host") {
		t.Errorf("exit %d: %s", r.Exit, r.Errors)
	}
}

func TestForgetAsksBeforeItGivesUpTheOnlyCurrentData(t *testing.T) {
	dead := api.VolumeReplica{Cell: "00000000000000b2", Member: true, Voter: true, HasData: true}
	spare := api.VolumeReplica{Cell: clitest.LocalCell, Member: true, Voter: true, HasData: true, Reachable: true}
	owner := spare
	owner.Current, owner.CastingVote = true, true

	for name, c := range map[string]struct {
		replication string
		replicas    []api.VolumeReplica
		asks        bool
	}{
		"the only replica":         {api.ReplicationSync, []api.VolumeReplica{dead}, true},
		"the owner of two":         {api.ReplicationSync, []api.VolumeReplica{dead, spare}, true},
		"the spare of two":         {api.ReplicationSync, []api.VolumeReplica{dead, owner}, false},
		"the only snapshot":        {"", []api.VolumeReplica{dead}, true},
		"a snapshot that has left": {"", []api.VolumeReplica{dead, spare}, false},
	} {
		d := clitest.New(t)
		d.Status = d.SampleStatus()
		d.Status.Volumes = []api.VolumeStatus{{Name: "db-0", Replication: c.replication, Replicas: c.replicas}}

		r := d.Run("", "cells", "forget", "two")
		if strings.Contains(r.Errors, "only current data of these volumes: db-0") != c.asks || (r.Exit != 0) != c.asks {
			t.Errorf("%s: exit %d: %s", name, r.Exit, r.Errors)
		}
		if r := d.Run("", "cells", "forget", "two", "--yes", "--accept", "lose-data"); (r.Exit != 0) != c.asks {
			t.Errorf("%s: with --yes, exit %d: %s", name, r.Exit, r.Errors)
		}
		if r := d.Run("", "cells", "forget", "two", "--accept", "lose-data=two"); r.Exit != 0 {
			t.Errorf("%s: with --accept, exit %d: %s", name, r.Exit, r.Errors)
		}
	}
}
