// Package metrics converts a cell's status to Prometheus metrics, for the exporter and for `colloid status --metrics`.
// docs/reference/metrics.md lists them.
package metrics

import (
	"cmp"
	"io"
	"strconv"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"colloid.net/ipc/api"
	"colloid.net/ipc/attach"
)

// NewGatherer returns a gatherer that calls read for each scrape. A nil status means that meshd does not respond.
func NewGatherer(read func() (*api.Status, []attach.InstanceUsage)) prometheus.Gatherer {
	registry := prometheus.NewRegistry()
	registry.MustRegister(collector(read))
	return registry
}

// Write prints the metrics of a status and of instances in Prometheus text format.
func Write(w io.Writer, status *api.Status, usage []attach.InstanceUsage) error {
	// An error names a series that was left out, such as a duplicate. It must not hide all the others.
	families, _ := NewGatherer(func() (*api.Status, []attach.InstanceUsage) { return status, usage }).Gather()
	for _, family := range families {
		if _, err := expfmt.MetricFamilyToText(w, family); err != nil {
			return err
		}
	}

	return nil
}

type collector func() (*api.Status, []attach.InstanceUsage)

// Describe implements prometheus.Collector. It describes nothing, because meshd defines some of the metrics.
func (collector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c collector) Collect(out chan<- prometheus.Metric) {
	status, usage := c()
	s := &scrape{out: out, status: status, hosts: map[string]string{}}
	s.add(up, oneIf(status != nil))
	if status == nil {
		return
	}

	s.cells()
	s.local()
	s.workloads()
	s.instances(usage)
	s.volumes()
	s.vips()
	s.ingress()
}

type scrape struct {
	out    chan<- prometheus.Metric
	status *api.Status
	hosts  map[string]string // by cell ID
}

func (s *scrape) add(f *family, value float64, labels ...string) {
	metric, err := prometheus.NewConstMetric(f.description, f.kind, value, labels...)
	if err != nil {
		metric = prometheus.NewInvalidMetric(f.description, err)
	}
	s.out <- metric
}

// addKnown adds *value divided by unit, unless value is nil.
func addKnown[T int | uint64](s *scrape, f *family, value *T, unit float64, labels ...string) {
	if value != nil {
		s.add(f, float64(*value)/unit, labels...)
	}
}

func oneIf(set bool) float64 {
	if set {
		return 1
	}
	return 0
}

func (s *scrape) cells() {
	for _, c := range s.status.Cells {
		s.hosts[c.ID] = cmp.Or(c.Hostname, c.ID)
		if c.State == api.MemberGone {
			continue
		}

		labels := []string{c.ID, s.hosts[c.ID]}
		isMember := c.State == api.MemberAlive || c.State == api.MemberLeaving
		s.add(cellUp, oneIf(isMember && !c.Unreached), labels...)
		s.add(cellDrained, oneIf(c.Drained), labels...)
		s.add(cellInstances, float64(c.Instances), labels...)
		addKnown(s, cellCPU, c.CPUPercent, 100, labels...)
		addKnown(s, cellMemory, c.MemoryPercent, 100, labels...)
		addKnown(s, cellDisk, c.DiskPercent, 100, labels...)
	}
}

func (s *scrape) local() {
	self := s.status.Cell
	s.add(info, 1, self.ID, s.hosts[self.ID], self.Cluster, self.Version)
	s.add(isolated, oneIf(self.Isolated != ""))
	s.add(needsHuman, oneIf(s.status.NeedsHuman))

	counts := map[string]float64{"warning": 0, "critical": 0}
	for _, alarm := range s.status.Alarms {
		counts[string(alarm.Severity)]++
		s.add(alarmRaised, 1, string(alarm.Code), string(alarm.Severity), alarm.Cell, alarm.Workload, alarm.Volume, alarm.Route, alarm.Item)
	}

	for severity, n := range counts {
		s.add(alarms, n, severity)
	}

	for _, helper := range self.Helpers {
		s.add(helperUp, oneIf(helper.Connected && helper.SilentSeconds == 0), helper.Name)
	}

	for _, m := range s.status.Metrics {
		if !model.LegacyValidation.IsValidMetricName(m.Name) {
			continue // older scrapers would reject the whole document
		}

		f := &family{description: prometheus.NewDesc(m.Name, m.Help, nil, nil), kind: prometheus.GaugeValue}
		if m.Kind == "counter" {
			f.kind = prometheus.CounterValue
		}
		s.add(f, m.Value)
	}
}

func (s *scrape) workloads() {
	for _, w := range s.status.Workloads {
		missing := w.Replicas - w.Serving
		for _, instance := range w.Instances {
			if instance.State == api.InstanceEnded {
				missing--
			}
			if instance.Cell == s.status.Cell.ID {
				s.add(instanceRestarts, float64(instance.Restarts), labelInstance(w.Key, instance.Slot, instance.Digest)...)
			}
		}

		if w.State == api.WorkloadScheduled {
			missing = 0
		}

		state, _ := w.ShownState()
		s.add(workloadState, 1, w.Key, string(state))
		s.add(workloadReplicas, float64(w.Replicas), w.Key)
		s.add(workloadReady, float64(w.Ready), w.Key)
		s.add(workloadServing, float64(w.Serving), w.Key)
		s.add(workloadMissing, float64(max(0, missing)), w.Key)
	}
}

func labelInstance(key string, slot int, digest string) []string {
	return []string{key, strconv.Itoa(slot), digest[:min(8, len(digest))]}
}

func (s *scrape) instances(usage []attach.InstanceUsage) {
	for _, u := range usage {
		labels := labelInstance(u.Key, int(u.Slot), u.Digest)
		addKnown(s, instanceCPU, u.CPUMicroseconds, 1e6, labels...)
		addKnown(s, instanceMemory, u.MemoryBytes, 1, labels...)
		addKnown(s, instanceReceived, u.ReceivedBytes, 1, labels...)
		addKnown(s, instanceSent, u.SentBytes, 1, labels...)
	}
}

func (s *scrape) volumes() {
	for i, v := range s.status.Volumes {
		if i > 0 && s.status.Volumes[i-1].Name == v.Name {
			continue // a volume of each kind can have the name, and a series must be unique
		}

		var available float64
		for _, r := range v.Replicas {
			holdsCopy := r.Head.Number > 0 || r.HasData
			available += oneIf(r.Member && r.Reachable && holdsCopy)
		}

		if v.Replication == api.ReplicationSync {
			s.syncVolume(&v)
		}

		s.add(volumeState, 1, v.Name, string(v.State))
		s.add(volumeKind, 1, v.Name, cmp.Or(v.Replication, api.ReplicationSnapshot))
		s.add(volumeSize, float64(v.Bytes), v.Name)
		s.add(volumeFactor, float64(v.Factor), v.Name)
		s.add(volumeReplicas, available, v.Name)
		if !v.Committed.Time.IsZero() {
			s.add(volumeCommitted, float64(v.Committed.Time.Unix()), v.Name)
		}
	}
}

func (s *scrape) syncVolume(v *api.VolumeStatus) {
	s.add(volumeCapacity, float64(v.Bytes+v.RoomBytes), v.Name)
	if !v.Serving {
		return // only an owner measures the rest
	}

	s.add(volumeFlush, v.FlushSeconds, v.Name)
	for _, r := range v.Replicas {
		if r.Member {
			s.add(volumeLag, float64(r.LagBytes), v.Name, r.Cell)
		}
	}
}

func (s *scrape) vips() {
	for _, v := range s.status.VIPs {
		s.add(vipAnnounced, oneIf(v.Owner != ""), v.Address)
		s.add(vipGateways, float64(len(v.Gateways)), v.Address)
		s.add(vipPackets, float64(v.Packets), v.Address)
		for reason, n := range v.Drops {
			s.add(vipDrops, float64(n), v.Address, reason)
		}

		for _, port := range v.Ports {
			s.add(vipBackends, float64(port.Backends), v.Address, port.Address)
		}
	}

	for _, session := range s.status.BGP {
		s.add(bgpUp, oneIf(session.Established), session.Peer)
	}
}

func (s *scrape) ingress() {
	if s.status.Ingress == nil {
		return
	}

	for _, edge := range s.status.Ingress.Edges {
		s.add(edgeUp, oneIf(edge.Up), edge.Cell, s.hosts[edge.Cell])
	}

	for _, route := range s.status.Ingress.Routes {
		report, isEdge := route.Edges[s.status.Cell.ID]
		if !isEdge {
			continue
		}

		counts := map[string]float64{api.EndpointRouting: 0}
		for _, endpoint := range route.Endpoints {
			counts[cmp.Or(report.States[endpoint.ID], api.EndpointUnknown)]++
		}

		for state, n := range counts {
			s.add(routeEndpoints, n, route.Name(), state)
		}

		s.add(routeHeld, float64(report.Held), route.Name())
		for i, n := range report.Responses {
			s.add(routeResponses, float64(n), route.Name(), strconv.Itoa(i+1)+"xx")
		}

		if route.TLS != "none" {
			s.add(certificateError, oneIf(report.Error != ""), route.Name())
			s.add(certificateEnd, float64(max(0, report.Expires.Unix())), route.Name(), route.TLS)
		}
	}
}
