package provision

import (
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/cli/client/ssh"
	"colloid.net/ipc/api"
)

func TestARebootListsItsInterruptions(t *testing.T) {
	onA := []api.InstanceInfo{{Cell: "a"}}
	both := []api.VolumeReplica{{Cell: "a", Member: true, Voter: true}, {Cell: "b", Member: true, Voter: true}}
	status := &api.Status{
		Cells: []api.CellInfo{{ID: "a", State: api.MemberAlive}, {ID: "b", State: api.MemberAlive}},
		Workloads: []api.WorkloadStatus{
			{Key: "stateful.pinned", Instances: onA},
			{Key: "stateful.sidecar", Instances: onA},
			{Key: "stateful.free", Instances: onA},
			{Key: "spread.everywhere", Instances: []api.InstanceInfo{{Cell: "a"}, {Cell: "b"}}},
		},
		Volumes: []api.VolumeStatus{
			{Name: "shared-0", Owner: "a", Workloads: []string{"stateful.pinned", "stateful.sidecar"}},
			{Name: "free-0", Owner: "a", Workloads: []string{"stateful.free"}},
			{Name: "pair-0", Owner: "b", Failover: "quorum", Replicas: both},
			{Name: "sync-pair-0", Owner: "b", Replication: api.ReplicationSync, Replicas: both},
		},
	}

	staying, interruptions := withVolumes(status, "a", []string{"stateful.pinned", "spread.everywhere"}, nil)
	if !slices.Contains(staying, "shared-0") || slices.Contains(staying, "free-0") {
		t.Errorf("the drain does not wait for %q", staying)
	}
	if want := []string{"volume pair-0", "pinned is down", "sidecar is down"}; !slices.EqualFunc(interruptions, want, strings.HasPrefix) {
		t.Errorf("got %q, want %q", interruptions, want)
	}
}

func TestAStoppedVolumeMustBeReplicatedToo(t *testing.T) {
	for _, isCurrent := range []bool{false, true} {
		replicas := []api.VolumeReplica{{Member: true, Reachable: true, Current: isCurrent}}
		if isReplicated(api.VolumeStatus{State: api.VolumeStopped, Replication: api.ReplicationSync, Replicas: replicas}) != isCurrent {
			t.Errorf("the result is wrong for %+v", replicas)
		}
	}
}

func TestARebootWaitsOnlyForOurOwnDNSRecords(t *testing.T) {
	for policy, want := range map[string]time.Duration{
		"dns_ttl 5m": 0,
		"dns_provider cloudflare dns_only secret; dns_zone a.test":                           90*time.Second + withdrawalTime,
		"dns_provider cloudflare dns_only secret; dns_zone a.test\ndns_ttl 5m\ndns_delay 1m": 6*time.Minute + withdrawalTime,
	} {
		h := &rebootHost{cell: "a", plannedHost: &plannedHost{
			contents: map[string]string{"/etc/colloid/edged.policy": "listen http :80\n" + policy},
			status:   &api.Status{Ingress: &api.Ingress{Edges: []api.Edge{{Cell: "a"}, {Cell: "b"}}}},
		}}

		r := &reboot{hosts: []*rebootHost{h}}
		if got := r.recordLifetime(h); got != want {
			t.Errorf("with %q: got %v, want %v", policy, got, want)
		}
	}
}

// A deploy key can give a preview a constraint that no host meets.
func TestAWorkloadThatFitsNowhereDoesNotHoldUpAReboot(t *testing.T) {
	status := &api.Status{Volumes: []api.VolumeStatus{
		{Name: "preview-0", State: api.VolumeStarting, Workloads: []string{"stateful.preview"}},
	}}
	if err := checkReplicated(status); err != nil {
		t.Error(err)
	}

	status.Volumes[0].Replicas = []api.VolumeReplica{{Cell: "a", Member: true, Reachable: true}}
	if checkReplicated(status) == nil {
		t.Error("a volume that has only its first replica counts as replicated")
	}

	// The volume may be older than the constraint.
	status.Volumes[0].Owner = "a"
	status.Cells = []api.CellInfo{{ID: "a", State: api.MemberAlive}, {ID: "b", State: api.MemberAlive}}
	status.Workloads = []api.WorkloadStatus{{Key: "stateful.preview", State: api.WorkloadUnsatisfied}}
	if staying, interruptions := withVolumes(status, "a", nil, nil); !slices.Contains(staying, "preview-0") || len(interruptions) > 0 {
		t.Errorf("the drain leaves only %q, with the interruptions %q", staying, interruptions)
	}
}

func TestARebootFindsTheWorkloadsForWhichNoRoomIsLeft(t *testing.T) {
	onA := []api.InstanceInfo{{Cell: "a"}}
	status := &api.Status{
		Workloads: []api.WorkloadStatus{{Key: "spread.fits", Instances: onA}, {Key: "spread.last", Instances: onA}},
		Alarms:    []api.Alarm{{Code: api.AlarmWorkloadNoFailover, Workload: "spread.last"}},
	}

	if got := findCrowdedOut(status, "a", nil); !slices.Equal(got, []string{"last"}) {
		t.Errorf("got %q", got)
	}
	if got := findCrowdedOut(status, "a", []string{"spread.last"}); got != nil {
		t.Errorf("got %q, which stays anyway", got)
	}
}

func TestTheBusiestHostIsRebootedLast(t *testing.T) {
	status := &api.Status{Workloads: []api.WorkloadStatus{{Key: "stateful.db", Instances: []api.InstanceInfo{{Cell: "a"}}}}}
	var hosts []*rebootHost
	for _, cell := range []string{"a", "b", "c"} {
		h := &plannedHost{machine: &machine{destination: ssh.Destination{Host: cell}}}
		h.status = status
		hosts = append(hosts, &rebootHost{plannedHost: h, cell: cell})
	}

	slices.SortFunc(hosts, compareTurns)
	if order := hosts[0].cell + hosts[1].cell + hosts[2].cell; order != "bca" {
		t.Errorf("the order is %s, so the database moves twice", order)
	}
}
