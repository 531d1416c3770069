package cli

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
)

func sampleStatus(d *fakeDaemon) api.Status {
	key := d.hold(web2, web5)
	entries := d.entries(key)
	return api.Status{
		Cell: api.CellSelf{ID: ownActor, State: "active", Version: "1", Cluster: "00000000000000cc", Join: "open",
			Address: "192.0.2.1:12421", Driver: "epoll", UptimeSeconds: 3700, Authoritative: true, Keys: 7,
			StateDirectory: "/var/lib/colloid/meshd",
			Helpers:        []api.HelperInfo{{Name: "runnerd", Connected: true, Degradations: []string{"no cgroups"}}}},
		Cells: []api.CellInfo{
			{ID: ownActor, Hostname: "one", Address: "192.0.2.1:12421", State: "alive", Self: true, InPlacement: true,
				Runtimes: []string{"process"}, HeardSeconds: -1},
			{ID: "00000000000000b2", Hostname: "two", Address: "192.0.2.2:12421", State: "dead", HeardSeconds: 12.3,
				RTTMicrosecond: 812},
		},
		Workloads: []api.WorkloadStatus{{Key: "spread.api", Runtime: "process", Replicas: 2, Ready: 1,
			State: "unsatisfied", Reason: "1 cell is too few", Instances: []api.InstanceInfo{
				{Cell: ownActor, State: "ready", Address: "192.0.2.1", Ports: []uint16{8080, 8443}, Placed: true},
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

func TestStatusOutputAndExitCode(t *testing.T) {
	d := newFake(t)
	d.status = sampleStatus(d)
	brief := d.run("", "status").output
	if !strings.HasPrefix(brief, "CRITICAL: 1 critical alarm, 0 warnings\ncritical  disk") || strings.Contains(brief, "runnerd") {
		t.Errorf("status does not lead with the verdict and the alarms, or has details:\n%s", brief)
	}

	r := d.run("", "status", "--verbose")
	if r.exit != exit.NeedsOperator {
		t.Errorf("exit %d, want %d", r.exit, exit.NeedsOperator)
	}

	for _, want := range []string{
		"cell " + ownActor + "  active", "up 1h1m", "runnerd connected\n    note: no cgroups",
		"CELLS  1 of 2 alive", "12.3s ago",
		"\napi   process  1/2    unsatisfied  one, two\n  1 cell is too few\n  api/1 on two (backoff, to be replaced or removed, 3 restarts)",
		"CONFLICT on spread.web: 2 values", "  1  replicas=2, image=example.org/web:1, sha256=1b0bb9e04a8c  by cell 00000000000000a1 at {00000000000000a1:1}",
		"colloid resolve spread.web --seen " + d.status.Conflicts[0].Digest + " --take N",
		"critical  disk is full?[1m [disk-full]\n          free some",
	} {
		if !strings.Contains(r.output, want) {
			t.Errorf("status lacks %q:\n%s", want, r.output)
		}
	}

	d.status = api.Status{Cell: api.CellSelf{ID: ownActor, State: "active"}}
	if r := d.run("", "status"); r.exit != 0 || !strings.Contains(r.output, "none yet: colloid apply") {
		t.Errorf("quiet cluster: exit %d, output %q", r.exit, r.output)
	}
}

func TestStatusJSONIsTheDocumentUnchanged(t *testing.T) {
	d := newFake(t)
	d.status = sampleStatus(d)
	r := d.run("", "status", "-o", "json")
	var got api.Status
	if err := json.Unmarshal([]byte(r.output), &got); err != nil {
		t.Fatal(err)
	}
	if r.exit != exit.NeedsOperator || !reflect.DeepEqual(got, d.status) {
		t.Errorf("exit %d, document %+v", r.exit, got)
	}

	r = d.run("", "cells", "-o", "json")
	var cells []api.CellInfo
	if err := json.Unmarshal([]byte(r.output), &cells); err != nil || !reflect.DeepEqual(cells, d.status.Cells) {
		t.Errorf("%v: %+v", err, cells)
	}
	if r := d.run("", "cells"); r.exit != 0 || !strings.Contains(r.output, "810µs") {
		t.Errorf("exit %d, output %q", r.exit, r.output)
	}

	d.run("", "status", "-o", "yaml").expectError(t, exit.Usage, "yaml")
}

func TestMetricsAreReadableByPrometheus(t *testing.T) {
	d := newFake(t)
	d.status = sampleStatus(d)
	r := d.run("", "status", "--metrics")
	if r.exit != 0 {
		t.Errorf("exit %d: a scrape must not fail because of a conflict", r.exit)
	}

	for _, want := range []string{
		"# HELP colloid_datagrams_received_total All.\\nReally.\n# TYPE colloid_datagrams_received_total counter\n" +
			"colloid_datagrams_received_total 1e+07\n",
		"colloid_up 1\n", `colloid_alarms{severity="critical"} 1`, "colloid_needs_human 1\n",
		"colloid_workload_ready{workload=\"spread.api\"} 1\n",
	} {
		if !strings.Contains(r.output, want) {
			t.Errorf("metrics lack %q:\n%s", want, r.output)
		}
	}

	names := map[string]bool{}
	for line := range strings.Lines(r.output) {
		fields := strings.Fields(line)
		if strings.HasPrefix(line, "# TYPE ") {
			if names[fields[2]] {
				t.Errorf("metric %s appears twice", fields[2])
			}
			names[fields[2]] = true
		} else if !strings.HasPrefix(line, "#") && (len(fields) != 2 || strings.Contains(line, "bad name")) {
			t.Errorf("broken line %q", line)
		}
	}

	d.run("", "status", "--metrics", "-o", "json").expectError(t, exit.Usage, "--metrics")
}

func TestExplain(t *testing.T) {
	d := newFake(t)
	d.hold(web2)
	r := d.run("", "explain", "web")
	for _, want := range []string{"web: unsatisfied, one cell lacks memory", "placed", "denied?[2J"} {
		if !strings.Contains(r.output, want) {
			t.Errorf("explain lacks %q:\n%s", want, r.output)
		}
	}
}

// Covers: F78.
func TestReadyCountIncludesOldInstances(t *testing.T) {
	d := newFake(t)
	instance := func(digest, state string) api.InstanceInfo {
		return api.InstanceInfo{Cell: ownActor, State: api.InstanceState(state), Digest: digest, Placed: true}
	}

	for _, c := range []struct {
		state     string
		ready     int
		instances []api.InstanceInfo
		want      string
	}{
		{"updating", 0, []api.InstanceInfo{instance("a", "ready"), instance("a", "ready"), instance("b", "starting")},
			"  2/2 (old version)  updating"},
		{"updating", 1, []api.InstanceInfo{instance("a", "ready"), instance("b", "ready")},
			"  2/2 (1 in the old version)  updating"},
		{"ok", 2, []api.InstanceInfo{instance("a", "ready"), instance("b", "ready"), instance("b", "ready")}, "  2/2    ok"},
		{"conflict", 0, []api.InstanceInfo{instance("a", "ready"), instance("a", "ready")},
			"  2/2 (2 in another version)  conflict"},
		{"unsatisfied", 0, []api.InstanceInfo{{State: "ready", Digest: "b"}, {State: "ready", Digest: "b"}},
			"  2/2 (2 to be moved)  unsatisfied"},
		{"starting", 0, []api.InstanceInfo{instance("a", "starting")}, "  0/2    starting"},
		{"updating", 0, []api.InstanceInfo{instance("a", "unreachable"), instance("a", "ready")}, "  1/2 (old version)  updating"},
	} {
		d.workload(c.state, func(w *api.WorkloadStatus) { w.Digest, w.Ready, w.Instances = "b", c.ready, c.instances })
		if r := d.run("", "status"); !strings.Contains(r.output, c.want) {
			t.Errorf("%q is not in\n%s", c.want, r.output)
		}
	}

	d.workload("updating", func(w *api.WorkloadStatus) { w.Ready, w.Serving = 0, 2 })
	if r := d.run("", "releases", "status", "spread.web"); !strings.Contains(r.output, "0 of 2 ready in version 00000000000000d2, 2 serving in total") {
		t.Errorf("%q", r.output)
	}
}

// An isolated cell reports that first. It does not count unreachable peers as alive or show their usage.
// Covers: F66.
func TestStatusOutputOfIsolatedCell(t *testing.T) {
	d := newFake(t)
	half := 50
	d.status = api.Status{
		Cell: api.CellSelf{ID: ownActor, State: "active", Isolated: "this cell is cut off: it reaches 0 of the 1 other cells"},
		Cells: []api.CellInfo{{ID: ownActor, State: "alive", Self: true, CPUPercent: &half},
			{ID: "00000000000000b2", State: "alive", Unreached: true}},
		Alarms:     []api.Alarm{api.AlarmCellIsolated.Critical("this cell is cut off", "")},
		NeedsHuman: true,
	}

	r := d.run("", "status")
	if r.exit != exit.NeedsOperator || !strings.Contains(r.output, "warnings\ncritical  this cell is cut off") ||
		!strings.Contains(r.output, "CELLS  1 of 2 alive") || !strings.Contains(r.output, "no answer, last alive") {
		t.Errorf("exit %d:\n%s", r.exit, r.output)
	}
	if r := d.run("", "cells"); !strings.Contains(r.output, "no answer, last alive") {
		t.Errorf("cells:\n%s", r.output)
	}
}

func TestStatusOfAWorkloadShowsTheAlarmsOfItsVolume(t *testing.T) {
	d := newFake(t)
	lost := api.AlarmVolumeWritesLost.Critical("volume db-0: a failover lost writes", "").Affecting("stateful.db")
	d.status = api.Status{
		Workloads: []api.WorkloadStatus{{Key: "stateful.db", State: api.WorkloadOK}, {Key: "spread.web", State: api.WorkloadOK}},
		Alarms:    []api.Alarm{lost}, NeedsHuman: true,
	}

	if r := d.run("", "status", "db"); r.exit != exit.NeedsOperator || !strings.Contains(r.output, lost.Text) {
		t.Errorf("db: exit %d:\n%s%s", r.exit, r.output, r.errors)
	}
	if r := d.run("", "status", "web"); r.exit != 0 || strings.Contains(r.output, lost.Text) {
		t.Errorf("web: exit %d:\n%s%s", r.exit, r.output, r.errors)
	}
}

func TestStatusCallsAStoppedWorkloadStoppedAndByItsName(t *testing.T) {
	d := newFake(t)
	d.status = api.Status{Workloads: []api.WorkloadStatus{{Key: "stateful.db", State: api.WorkloadOK, Stopped: true}}}

	for _, arguments := range [][]string{{"status"}, {"status", "db"}} {
		r := d.run("", arguments...)
		if r.exit != 0 || !strings.Contains(r.output, "stopped") || strings.Contains(r.output, "stateful.") {
			t.Errorf("%v: exit %d:\n%s%s", arguments, r.exit, r.output, r.errors)
		}
	}
}
