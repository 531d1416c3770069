package cluster

import (
	"bufio"
	"fmt"
	"io"
	"strconv"
	"strings"

	"colloid.net/ipc/api"
)

// writeMetrics prints the daemon's metrics, and others derived from the status, in Prometheus text format 0.0.4. It
// skips metrics with invalid names, because one bad line fails the whole scrape.
func writeMetrics(w io.Writer, status *api.Status) error {
	b := bufio.NewWriter(w)
	seen := map[string]bool{}
	for _, m := range append(derivedMetrics(status), status.Metrics...) {
		if !validMetricName(m.Name) || seen[m.Name] {
			continue
		}
		seen[m.Name] = true
		writeHead(b, m.Name, m.Help, m.Kind)
		fmt.Fprintf(b, "%s %s\n", m.Name, formatNumber(m.Value))
	}

	writeWorkloadMetrics(b, status.Workloads)
	return b.Flush()
}

func derivedMetrics(status *api.Status) []api.Metric {
	alive := 0
	for _, c := range status.Cells {
		if c.State == "alive" {
			alive++
		}
	}

	needsHuman := 0.0
	if status.NeedsHuman {
		needsHuman = 1
	}

	gauge := func(name, help string, value float64) api.Metric {
		return api.Metric{Name: name, Help: help, Kind: "gauge", Value: value}
	}

	return []api.Metric{
		gauge("colloid_cells", "Members of the cluster, dead ones included.", float64(len(status.Cells))),
		gauge("colloid_cells_alive", "Members that this cell believes alive.", float64(alive)),
		gauge("colloid_conflicts", "Keys with concurrent values.", float64(len(status.Conflicts))),
		gauge("colloid_needs_human", "1 if the cluster needs an operator's attention.", needsHuman),
		gauge("colloid_uptime_seconds", "Time since meshd started.", float64(status.Cell.UptimeSeconds)),
	}
}

func writeWorkloadMetrics(b *bufio.Writer, workloads []api.WorkloadStatus) {
	if len(workloads) == 0 {
		return
	}

	writeHead(b, "colloid_workload_replicas", "Desired number of replicas.", "gauge")
	for _, l := range workloads {
		fmt.Fprintf(b, "colloid_workload_replicas{workload=\"%s\"} %d\n", escapeLabel(l.Key), l.Replicas)
	}

	writeHead(b, "colloid_workload_ready", "Number of ready instances.", "gauge")
	for _, l := range workloads {
		fmt.Fprintf(b, "colloid_workload_ready{workload=\"%s\"} %d\n", escapeLabel(l.Key), l.Ready)
	}
}

func writeHead(b *bufio.Writer, name, help, kind string) {
	if kind != "counter" && kind != "gauge" {
		kind = "untyped"
	}
	fmt.Fprintf(b, "# HELP %s %s\n# TYPE %s %s\n", name,
		strings.NewReplacer(`\`, `\\`, "\n", `\n`).Replace(help), name, kind)
}

func formatNumber(v float64) string { return strconv.FormatFloat(v, 'g', -1, 64) }

func escapeLabel(text string) string {
	return strings.NewReplacer(`\`, `\\`, "\n", `\n`, `"`, `\"`).Replace(text)
}

func validMetricName(name string) bool {
	for i, c := range []byte(name) {
		lower := 'a' <= c && c <= 'z'
		upper := 'A' <= c && c <= 'Z'
		digit := '0' <= c && c <= '9'
		punctuation := c == '_' || c == ':'
		mayLead := lower || upper || punctuation
		if !mayLead && (i == 0 || !digit) {
			return false
		}
	}

	return name != ""
}
