package metrics

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
)

const (
	alertsFile    = "../../packaging/monitoring/alerts.yml"
	dashboardFile = "../../packaging/monitoring/dashboard.json"
	referenceFile = "../../docs/reference/metrics.md"
)

var rewrite = flag.Bool("rewrite", false, "update the table in "+referenceFile)

func read(t *testing.T, path string) string {
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func export(t *testing.T, status *api.Status) string {
	var text strings.Builder
	if err := Write(&text, status, nil); err != nil {
		t.Fatal(err)
	}
	return text.String()
}

func TestExport(t *testing.T) {
	status := &api.Status{
		Alarms: []api.Alarm{api.AlarmJobMissed.Critical("", "").ForWorkload("job.a")},
		Cells: []api.CellInfo{
			{ID: "1", Hostname: "a\"}\n", State: "alive", CPUPercent: new(25)}, {ID: "2", State: "alive", Unreached: true},
		},
		Workloads: []api.WorkloadStatus{
			{Key: "job.done", Replicas: 1, Instances: []api.InstanceInfo{{State: "ended"}}},
			{Key: "spread.updating", Replicas: 3, Ready: 1, Serving: 2},
			{Key: "spread.crash", Instances: []api.InstanceInfo{{State: "backoff", Restarts: 4, Digest: "ab"}}},
		},
		Volumes: []api.VolumeStatus{{Name: "empty", Replicas: []api.VolumeReplica{
			{Member: true, Reachable: true, Head: api.VolumeSnapshot{Number: 1}}, {Member: true, Reachable: true},
		}}},
	}

	text := export(t, status)
	for line, want := range map[string]bool{
		`colloid_cell_cpu_ratio{cell="1",host="a\"}\n"} 0.25`:    true,
		`colloid_cell_cpu_ratio{cell="2"`:                        false,
		`colloid_cell_up{cell="2",host="2"} 0`:                   true,
		`colloid_workload_missing{workload="job.done"} 0`:        true,
		`colloid_workload_missing{workload="spread.updating"} 1`: true,
		`colloid_volume_replicas{volume="empty"} 1`:              true,

		`colloid_instance_restarts_total{slot="0",version="ab",workload="spread.crash"} 4`: true,

		`colloid_alarm{cell="",code="job-missed",item="",route="",severity="critical",volume="",workload="job.a"} 1`: true,
	} {
		if strings.Contains(text, line) != want {
			t.Errorf("%s: want present = %v in\n%s", line, want, text)
		}
	}

	text = export(t, nil)
	if !strings.Contains(text, "\ncolloid_up 0") || strings.Count(text, "\ncolloid_") != 1 {
		t.Errorf("a stale snapshot exports:\n%s", text)
	}
}

func TestRulesAndDashboardUseExportedMetrics(t *testing.T) {
	for _, name := range regexp.MustCompile(`colloid_\w+`).FindAllString(read(t, alertsFile)+read(t, dashboardFile), -1) {
		if !slices.ContainsFunc(families, func(f *family) bool { return f.name == name }) {
			t.Errorf("%s is not exported", name)
		}
	}
}

func TestReferenceIsCurrent(t *testing.T) {
	const rule = "|---|---|---|\n"
	want := strings.SplitAfter(read(t, referenceFile), rule)[0]
	for _, f := range families {
		want += fmt.Sprintf("| `%s` | %s | %s |\n", f.name, strings.ReplaceAll(f.labels, " ", ", "), f.help)
	}

	if *rewrite {
		os.WriteFile(referenceFile, []byte(want), 0o644)
	}
	if read(t, referenceFile) != want {
		t.Error(referenceFile + " is out of date: run make docs")
	}
}

func TestPromtoolAcceptsRulesAndDashboard(t *testing.T) {
	testenv.Full(t)
	if _, err := exec.LookPath("promtool"); err != nil {
		t.Skip("needs the Debian package prometheus")
	}

	var dashboard struct {
		Panels []struct{ Targets []struct{ Expr string } }
	}
	if err := json.Unmarshal([]byte(read(t, dashboardFile)), &dashboard); err != nil {
		t.Fatal(err)
	}

	rules := "groups:\n- name: dashboard\n  rules:\n"
	for i, panel := range dashboard.Panels {
		rules += fmt.Sprintf("  - {record: panel%d, expr: %q}\n", i, panel.Targets[0].Expr)
	}

	queries := filepath.Join(t.TempDir(), "queries.yml")
	if err := os.WriteFile(queries, []byte(strings.ReplaceAll(rules, "$__rate_interval", "1m")), 0o600); err != nil {
		t.Fatal(err)
	}

	for _, arguments := range [][]string{{"check", "rules", alertsFile, queries}, {"test", "rules", "testdata/alerts_test.yml"}} {
		if output, err := exec.Command("promtool", arguments...).CombinedOutput(); err != nil {
			t.Errorf("promtool %v: %v\n%s", arguments, err, output)
		}
	}
}
