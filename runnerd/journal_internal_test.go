package runnerd

import (
	"slices"
	"testing"

	"colloid.net/internal/workload"
	"colloid.net/runnerd/policy"
)

func TestTheDriverJournaldNeedsNoPolicyAndKeepsTheIdentifier(t *testing.T) {
	i := &instance{id: InstanceID{Slot: 1}, key: "spread.shop-web", spec: &workload.Spec{}}
	if fields := journalFields(&policy.Policy{}, i); fields != nil {
		t.Errorf("without the driver, the fields are %q", fields)
	}

	i.spec.Journal = workload.Journal{Name: "shop-web-" + workload.JournalNumber, Tag: "sshd"}
	want := []string{
		"SYSLOG_IDENTIFIER=colloid/shop-web", "COLLOID_WORKLOAD=shop-web", "COLLOID_REPLICA=1", "CONTAINER_NAME=shop-web-2", "CONTAINER_TAG=sshd",
	}
	if fields := journalFields(&policy.Policy{}, i); !slices.Equal(fields, want) {
		t.Errorf("the fields are %q", fields)
	}
}
