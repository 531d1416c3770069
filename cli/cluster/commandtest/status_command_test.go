package commandtest

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"
	"time"

	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

func TestStatusOutputAndExitCode(t *testing.T) {
	d := clitest.New(t)
	d.Status = d.SampleStatus()
	brief := d.Run("", "status").Output
	if !strings.HasPrefix(brief, "CRITICAL: 1 critical alarm, 0 warnings\ncritical  disk") || strings.Contains(brief, "runnerd") {
		t.Errorf("status does not lead with the verdict and the alarms, or has details:\n%s", brief)
	}

	r := d.Run("", "status", "--verbose")
	if r.Exit != exit.NeedsOperator {
		t.Errorf("exit %d, want %d", r.Exit, exit.NeedsOperator)
	}

	for _, want := range []string{
		"cell " + clitest.LocalCell + "  active", "up 1h1m", "runnerd connected\n    note: no cgroups",
		"CELLS  1 of 2 alive", "12.3s ago",
		"\napi   process  1/2    unsatisfied  one, two\n  1 cell is too few\n  api/1 on two (backoff, to be replaced or removed, 3 restarts)",
		"CONFLICT on spread.web: 2 values", "  1  replicas=2, image=example.org/web:1, sha256=1b0bb9e04a8c  by admin on one\n",
		"colloid resolve spread.web --seen " + d.Status.Conflicts[0].Digest + " --take N",
		"critical  disk is full?[1m [disk-full]\n          free some",
	} {
		if !strings.Contains(r.Output, want) {
			t.Errorf("status lacks %q:\n%s", want, r.Output)
		}
	}

	d.Status = &api.Status{Cell: api.CellSelf{ID: clitest.LocalCell, State: "active"}}
	if r := d.Run("", "status"); r.Exit != 0 || !strings.Contains(r.Output, "none yet: colloid up") {
		t.Errorf("quiet cluster: exit %d, output %q", r.Exit, r.Output)
	}
}

func TestStatusJSONIsTheDocumentUnchanged(t *testing.T) {
	d := clitest.New(t)
	d.Status = d.SampleStatus()
	r := d.Run("", "status", "-o", "json")
	var got api.Status
	if err := json.Unmarshal([]byte(r.Output), &got); err != nil {
		t.Fatal(err)
	}
	if r.Exit != exit.NeedsOperator || !reflect.DeepEqual(got, *d.Status) {
		t.Errorf("exit %d, document %+v", r.Exit, got)
	}

	r = d.Run("", "cells", "-o", "json")
	var cells []api.CellInfo
	if err := json.Unmarshal([]byte(r.Output), &cells); err != nil || !reflect.DeepEqual(cells, d.Status.Cells) {
		t.Errorf("%v: %+v", err, cells)
	}
	if r := d.Run("", "cells"); r.Exit != 0 || !strings.Contains(r.Output, "810µs") {
		t.Errorf("exit %d, output %q", r.Exit, r.Output)
	}

	d.Run("", "status", "-o", "yaml").ExpectError(t, exit.Usage, "yaml")
}

func TestMetricsAreReadableByPrometheus(t *testing.T) {
	d := clitest.New(t)
	d.Status = d.SampleStatus()
	r := d.Run("", "status", "--metrics")
	if r.Exit != 0 {
		t.Errorf("exit %d: a scrape must not fail because of a conflict", r.Exit)
	}

	for _, want := range []string{
		"# HELP colloid_datagrams_received_total All.\\nReally.\n# TYPE colloid_datagrams_received_total counter\n" +
			"colloid_datagrams_received_total 1e+07\n",
		"colloid_up 1\n", `colloid_alarms{severity="critical"} 1`, "colloid_needs_human 1\n",
		"colloid_workload_ready{workload=\"spread.api\"} 1\n",
	} {
		if !strings.Contains(r.Output, want) {
			t.Errorf("metrics lack %q:\n%s", want, r.Output)
		}
	}

	names := map[string]bool{}
	for line := range strings.Lines(r.Output) {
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

	d.Run("", "status", "--metrics", "-o", "json").ExpectError(t, exit.Usage, "--metrics")
}

func TestExplain(t *testing.T) {
	d := clitest.New(t)
	d.Hold(clitest.Web2)
	r := d.Run("", "explain", "web")
	for _, want := range []string{"web: unsatisfied, one cell lacks memory", "placed", "denied?[2J"} {
		if !strings.Contains(r.Output, want) {
			t.Errorf("explain lacks %q:\n%s", want, r.Output)
		}
	}
}

// Covers: F78.
func TestReadyCountIncludesOldInstances(t *testing.T) {
	d := clitest.New(t)
	instance := func(digest, state string) api.InstanceInfo {
		return api.InstanceInfo{Cell: clitest.LocalCell, State: api.InstanceState(state), Digest: digest, Placed: true}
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
		d.ReportWeb(c.state, func(w *api.WorkloadStatus) { w.Digest, w.Ready, w.Instances = "b", c.ready, c.instances })
		if r := d.Run("", "status"); !strings.Contains(r.Output, c.want) {
			t.Errorf("%q is not in\n%s", c.want, r.Output)
		}
	}

	d.ReportWeb("updating", func(w *api.WorkloadStatus) { w.Ready, w.Serving = 0, 2 })
	if r := d.Run("", "releases", "status", "spread.web"); !strings.Contains(r.Output, "0 of 2 ready in version 00000000000000d2, 2 serving in total") {
		t.Errorf("%q", r.Output)
	}
}

// An isolated cell reports that first. It does not count unreachable peers as alive or show their usage.
// Covers: F66.
func TestStatusOutputOfIsolatedCell(t *testing.T) {
	d := clitest.New(t)
	half := 50
	d.Status = &api.Status{
		Cell: api.CellSelf{ID: clitest.LocalCell, State: "active", Isolated: "this cell is cut off: it reaches 0 of the 1 other cells"},
		Cells: []api.CellInfo{{ID: clitest.LocalCell, State: "alive", Self: true, CPUPercent: &half},
			{ID: "00000000000000b2", State: "alive", Unreached: true}},
		Alarms:     []api.Alarm{api.AlarmCellIsolated.Critical("this cell is cut off", "")},
		NeedsHuman: true,
	}

	r := d.Run("", "status")
	if r.Exit != exit.NeedsOperator || !strings.Contains(r.Output, "warnings\ncritical  this cell is cut off") ||
		!strings.Contains(r.Output, "CELLS  1 of 2 alive") || !strings.Contains(r.Output, "no answer, last alive") {
		t.Errorf("exit %d:\n%s", r.Exit, r.Output)
	}
	if r := d.Run("", "cells"); !strings.Contains(r.Output, "no answer, last alive") {
		t.Errorf("cells:\n%s", r.Output)
	}
}

func TestStatusOfAWorkloadShowsTheAlarmsOfItsVolume(t *testing.T) {
	d := clitest.New(t)
	lost := api.AlarmVolumeWritesLost.Critical("volume db-0: a failover lost writes", "").Affecting("stateful.db")
	d.Status = &api.Status{
		Workloads: []api.WorkloadStatus{{Key: "stateful.db", State: api.WorkloadOK}, {Key: "spread.web", State: api.WorkloadOK}},
		Alarms:    []api.Alarm{lost}, NeedsHuman: true,
	}

	if r := d.Run("", "status", "db"); r.Exit != exit.NeedsOperator || !strings.Contains(r.Output, lost.Text) {
		t.Errorf("db: exit %d:\n%s%s", r.Exit, r.Output, r.Errors)
	}
	if r := d.Run("", "status", "web"); r.Exit != 0 || strings.Contains(r.Output, lost.Text) {
		t.Errorf("web: exit %d:\n%s%s", r.Exit, r.Output, r.Errors)
	}
}

func TestStatusCallsAStoppedWorkloadStoppedAndByItsName(t *testing.T) {
	d := clitest.New(t)
	d.Status = &api.Status{Workloads: []api.WorkloadStatus{{Key: "stateful.db", State: api.WorkloadOK, Stopped: true}}}

	for _, arguments := range [][]string{{"status"}, {"status", "db"}} {
		r := d.Run("", arguments...)
		if r.Exit != 0 || !strings.Contains(r.Output, "stopped") || strings.Contains(r.Output, "stateful.") {
			t.Errorf("%v: exit %d:\n%s%s", arguments, r.Exit, r.Output, r.Errors)
		}
	}
}

func TestStatusBeginsWithTheProjects(t *testing.T) {
	d := clitest.New(t)
	running := []api.InstanceInfo{{Cell: clitest.LocalCell, State: "ready", Placed: true, Address: "192.0.2.1", Ports: []uint16{1883}}}
	d.Status = &api.Status{
		Cell:  api.CellSelf{ID: clitest.LocalCell, State: "active"},
		Cells: []api.CellInfo{{ID: clitest.LocalCell, Hostname: "one", State: "alive"}},
		Workloads: []api.WorkloadStatus{
			{Key: "spread.mqtt-broker", Project: "mqtt", State: "ok", Replicas: 1, Ready: 1, Instances: running},
			{Key: "stateful.shop-web", Project: "shop", State: "ok", Replicas: 1, Ready: 1, Instances: running, Release: 7, VolumeGroup: "shop-data"},
		},
		Volumes: []api.VolumeStatus{{Name: "shop-data-0", State: "ok", Owner: clitest.LocalCell, LastBackup: time.Now().Add(-50 * time.Hour)}},
		Ingress: &api.Ingress{Routes: []api.Route{{Host: "shop.test", Workload: "shop-web", Project: "shop", TLS: "acme"}}},
	}

	const want = `PROJECT  URL                   STATE  HOST  RELEASE  BACKUP
mqtt     192.0.2.1:1883        ok     one   -        -
shop     https://shop.test +1  ok     one   7        2d2h ago

OK: nothing needs attention
`
	if got := d.Run("", "status").Output; !strings.HasPrefix(got, want) {
		t.Errorf("got\n%s\nwant it to begin with\n%s", got, want)
	}

	project := d.Run("", "status", "shop").Output
	for _, want := range []string{"PROJECT", "SERVICES", "shop-web", "shop-data-0  ok     one", "OUTAGES  0 "} {
		if !strings.Contains(project, want) || strings.Contains(project, "mqtt") {
			t.Errorf("want %q and no other project, got\n%s", want, project)
		}
	}

	if got := d.Run("", "status", "shop-web").Output; !strings.HasPrefix(got, "workload  shop-web") {
		t.Errorf("the only service of a project has no details:\n%s", got)
	}
}

func TestStatusSaysWhatADeadHostWouldCost(t *testing.T) {
	d := clitest.New(t)
	replica := api.VolumeReplica{Cell: clitest.LocalCell, Member: true, Voter: true, Current: true, HasData: true}
	d.Status = &api.Status{
		Cells:   []api.CellInfo{{ID: clitest.LocalCell, State: api.MemberAlive}},
		Volumes: []api.VolumeStatus{{Name: "db-0", Replication: api.ReplicationSync, State: "ok", Replicas: []api.VolumeReplica{replica}}},
	}

	for _, want := range [][2]string{{"UNPROTECTED", "the data is lost"}, {"OK", "you restore a backup"}} {
		if r := d.Run("", "status"); r.Exit != 0 || !strings.HasPrefix(r.Output, want[0]) || !strings.Contains(r.Output, want[1]) {
			t.Errorf("got %+v, want %q", r, want)
		}
		d.Status.Volumes[0].LastBackup = time.Now()
	}
}

func TestATakeoverSkipsReplicasThatAreNotSound(t *testing.T) {
	const dead = "00000000000000b2"
	d := clitest.New(t)
	d.Status = &api.Status{Cells: []api.CellInfo{{ID: dead, Hostname: "two", State: api.MemberDead}}}
	add := func(name string, survivor api.VolumeReplica) {
		survivor.Cell, survivor.Reachable, survivor.HasData, survivor.Head.Number = clitest.LocalCell, true, true, 1
		d.Status.Volumes = append(d.Status.Volumes, api.VolumeStatus{
			Name: name, Replication: api.ReplicationSync, State: api.VolumeUnavailable, Owner: dead, Factor: 2,
			Replicas: []api.VolumeReplica{survivor, {Cell: dead, Member: true}}, LastBackup: time.Unix(0, 0),
		})
	}

	add("mixed-0", api.VolumeReplica{Mixed: true})
	add("damaged-0", api.VolumeReplica{Damaged: true})
	add("stale-0", api.VolumeReplica{Stale: true})
	add("refused-0", api.VolumeReplica{Denial: api.DenialTaken})
	r := d.Run("", "volumes", "promote", "--from", "two", "--yes")
	if r.Exit != 3 || strings.Count(r.Errors, "was skipped") != 4 || strings.Count(r.Errors, "1970-01-01") != 4 {
		t.Errorf("got %+v, want four skipped volumes with their backups", r)
	}
	if strings.Count(r.Errors, "colloid: volume ") != 4 {
		t.Errorf("got %q, want a message of its own for each volume", r.Errors)
	}

	for _, state := range []api.VolumeState{api.VolumeFailover, api.VolumeDamaged} {
		d.Status.Volumes[0].State = state
		d.Run("", "volumes", "promote", "--from", "two", "--yes").ExpectError(t, 3, "mixed-0 is down, but was skipped")
	}

	add("a-0", api.VolumeReplica{})
	add("b-0", api.VolumeReplica{})
	r = d.Run("n\n", "volumes", "promote", "--from", "two")
	if strings.Count(r.Errors, "will own") != 2 || strings.Count(r.Errors, "Continue?") != 1 {
		t.Errorf("got %+v, want one question about two volumes", r)
	}

	d.Status.Volumes[0].Replicas[1].Reachable = true
	d.Run("", "volumes", "promote", "--from", "two", "--yes").ExpectError(t, 1, "has not been declared dead")
}

func TestStatusNamesNotificationsUntilAWebhookIsSet(t *testing.T) {
	d := clitest.New(t)
	d.Status = d.SampleStatus()
	for _, protections := range [][]api.Protection{nil, {{Name: api.ProtectionNotifications, Cells: []string{clitest.LocalCell}}}} {
		d.Status.Protections = protections
		if said := d.Run("", "status").Output; strings.Contains(said, "policy add notifyd") != (protections == nil) {
			t.Errorf("with %v, status says:\n%s", protections, said)
		}
	}
}
