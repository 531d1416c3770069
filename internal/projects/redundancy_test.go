package projects

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"colloid.net/ipc/api"
)

// statusWith returns a cluster with one volume. Each letter is a host whose replica is current, being copied (learner) or down.
// The host x is current, but drained.
func statusWith(hosts, failover string) *api.Status {
	status := new(api.Status)
	v := api.VolumeStatus{Name: "db-0", Replication: api.ReplicationSync, State: api.VolumeOK, Factor: len(hosts), Failover: failover}
	for i, state := range hosts {
		id := fmt.Sprint(i)
		status.Cells = append(status.Cells, api.CellInfo{ID: id, State: api.MemberAlive, Unreached: state == 'd', Drained: state == 'x'})
		status.SyncCells = append(status.SyncCells, id)
		v.Replicas = append(v.Replicas, api.VolumeReplica{Cell: id, Member: true, Voter: state != 'l', Current: state != 'd', HasData: true})
	}

	status.Volumes = []api.VolumeStatus{v}
	return status
}

func TestRedundancyCountsOnlyCompleteCopies(t *testing.T) {
	for _, test := range []struct {
		hosts, failover string
		hasBackup       bool
		summary, next   string
	}{
		{"c", "none", false, "One copy, no backup", "Set up backups"},
		{"c", "none", true, "One copy", "cells add"},
		{"cl", "none", true, "One copy", "Wait"},
		{"cd", "quorum", true, "One copy", "Bring"},
		{"cc", "none", true, "Two copies, manual failover", "witness"},
		{"cx", "quorum", true, "Two copies, automatic failover", ""},
		{"ccx", "quorum", true, "Three copies, automatic failover", ""},
		{"ccl", "quorum", true, "Two copies, automatic failover", "Wait"},
		{"ccd", "quorum", true, "Two copies, manual failover", "Bring"},
		{"ccc", "quorum", false, "Three copies, automatic failover", "Set up backups"},
		{"ccccd", "quorum", true, "4 copies, automatic failover", "Bring"},
	} {
		status := statusWith(test.hosts, test.failover)
		if test.hasBackup {
			status.Backups = []api.BackupHost{{}}
			status.Volumes[0].LastBackup = time.Now()
		}

		got := RedundancyOf(status)
		if len(got) != 1 || got[0].Summary != test.summary || !strings.Contains(got[0].Next, test.next) {
			t.Errorf("%+v: got %+v", test, got)
		}
	}
}

func TestRedundancyNamesTheVolumesThatDiffer(t *testing.T) {
	status := statusWith("ccc", "quorum")
	cache := statusWith("c", "none").Volumes[0]
	cache.Name = "cache-0"
	status.Volumes = append(status.Volumes, cache)

	if got := RedundancyOf(status); len(got) != 2 || !got[0].IsUnprotected || fmt.Sprint(got[0].Volumes) != "[cache-0]" {
		t.Errorf("got %+v, want the unprotected volume first", got)
	}
}

func TestALeaseIsNoDataToProtect(t *testing.T) {
	status := statusWith("c", "none")
	status.Volumes[0].OnlyLease = true
	if got := RedundancyOf(status); len(got) > 0 {
		t.Errorf("got %+v", got)
	}
}

func TestAServiceThatNoOtherHostCouldRunIsPromisedNoFailover(t *testing.T) {
	const key = "stateful.db"
	for name, test := range map[string]struct {
		reason string
		alarm  api.Alarm
		isTied bool
	}{
		"an obstacle on each host": {reason: "on 1: its host lacks /dev/dri", isTied: true},
		"crowded hosts":            {alarm: api.AlarmWorkloadNoFailover.Warning("db: no room", ""), isTied: true},
		"a fetch that fails":       {alarm: api.AlarmWorkloadSlowFailover.Warning("db: no image", ""), isTied: true},
		"a fetch in progress":      {alarm: api.AlarmWorkloadSlowFailover.New(api.Info, "db: fetching", "")},
	} {
		status := statusWith("ccc", "quorum")
		status.Volumes[0].Workloads = []string{key}
		status.Workloads = []api.WorkloadStatus{{Key: key, NoOtherHost: test.reason}, {Key: "spread.web"}}
		status.Alarms = []api.Alarm{test.alarm.ForWorkload(key)}

		tied, summary := TiedServices(status), RedundancyOf(status)[0].Summary
		failsOver, _ := FailsOver(status, status.Volumes[0])
		if (len(tied) == 1) != test.isTied || failsOver == test.isTied || (summary == "Three copies, no failover") != test.isTied {
			t.Errorf("%s: got %v, %q, and the failover %v", name, tied, summary, failsOver)
		}
	}
}
