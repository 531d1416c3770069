package clitest

import (
	"strings"

	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
)

// Workloads that many tests use.
const (
	Web2 = "spread web {\n image example.org/web:1\n replicas 2\n}\n"
	Web5 = "spread web {\n image example.org/web:1\n replicas 5\n}\n"
	API1 = "spread api {\n image example.org/api:1\n}\n"
)

// SampleStatus puts web in conflict, and returns a status with that conflict, a dead cell and an alarm.
func (c *Cluster) SampleStatus() *api.Status {
	key := c.Hold(Web2, Web5)
	entries := c.Entries(key)
	return &api.Status{
		Cell: api.CellSelf{ID: LocalCell, State: "active", Version: "1", Cluster: "00000000000000cc", Join: "open",
			Address: "192.0.2.1:12421", Driver: "epoll", UptimeSeconds: 3700, Authoritative: true, Keys: 7,
			StateDirectory: "/var/lib/colloid/meshd",
			Helpers:        []api.HelperInfo{{Name: "runnerd", Connected: true, Degradations: []string{"no cgroups"}}}},
		Cells: []api.CellInfo{
			{ID: LocalCell, Hostname: "one", Address: "192.0.2.1:12421", State: "alive", Self: true, InPlacement: true,
				Runtimes: []string{"process"}, HeardSeconds: -1},
			{ID: "00000000000000b2", Hostname: "two", Address: "192.0.2.2:12421", State: "dead", HeardSeconds: 12.3,
				RTTMicrosecond: 812},
		},
		Workloads: []api.WorkloadStatus{{Key: "spread.api", Runtime: "process", Replicas: 2, Ready: 1,
			State: "unsatisfied", Reason: "1 cell is too few", Instances: []api.InstanceInfo{
				{Cell: LocalCell, State: "ready", Address: "192.0.2.1", Ports: []uint16{8080, 8443}, Placed: true},
				{Cell: "00000000000000b2", Slot: 1, State: "backoff", Restarts: 3, Placed: false}}}},
		Conflicts:  []api.ConflictInfo{{Key: key, Digest: entries.Digest, Values: entries.Entries}},
		Alarms:     []api.Alarm{{Code: api.AlarmDiskFull, Severity: api.Critical, Text: "disk is full\x1b[1m", Hint: "free some"}},
		NeedsHuman: true,
		Metrics: []api.Metric{
			{Name: "colloid_datagrams_received_total", Help: "All.\nReally.", Kind: "counter", Value: 1e7},
			{Name: "bad name{", Kind: "counter"}, {Name: "colloid_up", Kind: "gauge", Value: 99},
		},
	}
}

// ReportWeb makes web the only workload in the status. change may be nil.
func (c *Cluster) ReportWeb(state string, change func(*api.WorkloadStatus)) {
	w := api.WorkloadStatus{Key: "spread.web", Replicas: 2, Ready: 2, State: api.WorkloadState(state), Digest: "00000000000000d2",
		Instances: []api.InstanceInfo{{Cell: LocalCell, State: "ready", Digest: "00000000000000d2", Placed: true}}}
	if change != nil {
		change(&w)
	}
	c.Status.Workloads = []api.WorkloadStatus{w}
}

// ReleaseWeb applies a version of web, which then reaches a state.
func (c *Cluster) ReleaseWeb(tag, state string) {
	c.t.Helper()
	c.Run(strings.Replace(Web2, "web:1", "web:"+tag, 1), "apply", "-f", "-").ExpectError(c.t, exit.OK, "web: release")
	c.ReportWeb(state, func(w *api.WorkloadStatus) { w.Good = state == "ok" })
}

// ExpectWeb checks the stored spec of web.
func (c *Cluster) ExpectWeb(tag string, replicas uint16) {
	c.t.Helper()
	if held := c.Held("spread.web"); held.Image != "example.org/web:"+tag || held.Replicas != replicas {
		c.t.Errorf("%d replicas of %s, want %d of tag %s", held.Replicas, held.Image, replicas, tag)
	}
}
