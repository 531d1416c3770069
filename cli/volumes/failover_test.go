package volumes

import (
	"strings"
	"testing"
	"time"

	"colloid.net/cli/client"
	"colloid.net/ipc/api"
)

func TestARescueWarnsOfAMixtureAndNamesTheRepairBeforeTheBackup(t *testing.T) {
	c := &Client{Name: "db-0", LastBackup: time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)}
	for _, successor := range []api.VolumeReplica{{Damaged: true}, {Mixed: true}} {
		text := c.describeLoss(successor)
		first, rest, _ := strings.Cut(text, "fsck")
		if !strings.Contains(first, "old and new data") || !strings.Contains(rest, "2026-01-02T03:04:05Z") {
			t.Errorf("%+v: %s", successor, text)
		}
	}
}

func TestOnlyTheOperatorChoosesBetweenDivergedReplicas(t *testing.T) {
	c := &Client{status: &api.Status{}}
	for i, cell := range []string{"older", "newer"} {
		head := api.VolumeSnapshot{Number: uint64(i + 1)}
		c.Replicas = append(c.Replicas, api.VolumeReplica{Cell: cell, Head: head, Diverged: true, Reachable: true, HasData: true})
	}

	for _, host := range []string{"", "unknown"} {
		if c.limitSuccessors(host) == nil {
			t.Errorf("--owner %q is accepted", host)
		}
	}
	if err := c.limitSuccessors("older"); err != nil || c.successor().Cell != "older" {
		t.Errorf("the successor is %s; %v", c.successor().Cell, err)
	}
}

func TestAPromotionAfterARebootNamesTheLastWrite(t *testing.T) {
	c := &Client{status: &api.Status{}}
	text := c.describePairLoss(api.VolumeReplica{LastWrite: time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)})
	if !strings.Contains(text, "2026-01-02T03:04:05Z") {
		t.Error(text)
	}
}

func TestARemovalThatLeavesTwoReplicasWarns(t *testing.T) {
	v := api.VolumeStatus{Name: "db-0", Replication: api.ReplicationSync}
	for _, cell := range []string{"a", "b", "c"} {
		v.Replicas = append(v.Replicas, api.VolumeReplica{Cell: cell, Member: true, Voter: true})
	}

	for hosts, want := range map[string]bool{"a b": true, "a b c": true, "a b d": false} {
		var text strings.Builder
		app := &client.App{Errors: &text}
		WarnOfTwoReplicas(app, &api.Status{SyncCells: strings.Fields(hosts), Volumes: []api.VolumeStatus{v}}, "c")
		if strings.Contains(text.String(), "writes alone") != want {
			t.Errorf("with the hosts %s: got %q", hosts, &text)
		}
	}
}
