package metrics

import (
	"strings"

	"github.com/prometheus/client_golang/prometheus"
)

// family is a metric without its label values.
type family struct {
	name, labels, help string
	kind               prometheus.ValueType
	description        *prometheus.Desc
}

// families lists the definitions below, for the reference page.
var families []*family

// define adds a counter if the name ends in _total, and otherwise a gauge. The labels are separated by spaces.
func define(name, labels, help string) *family {
	f := &family{name: "colloid_" + name, labels: labels, help: help, kind: prometheus.GaugeValue}
	if strings.HasSuffix(name, "_total") {
		f.kind = prometheus.CounterValue
	}
	f.description = prometheus.NewDesc(f.name, help, strings.Fields(labels), nil)
	families = append(families, f)
	return f
}

const instanceLabels = "workload slot version"

var (
	up          = define("up", "", "1 if the local meshd responds. Otherwise all other metrics are absent.")
	info        = define("info", "cell host cluster_id version", "Always 1. Identifies the local cell.")
	isolated    = define("isolated", "", "1 if the local cell cannot reach most members.")
	needsHuman  = define("needs_human", "", "1 if the cluster has a critical alarm.")
	alarms      = define("alarms", "severity", "Number of alarms in the cluster.")
	alarmRaised = define("alarm", "code severity cell workload volume route item", "1 for each alarm, with its subjects.")
	helperUp    = define("helper_up", "helper", "1 if a local helper is connected and responds.")

	cellUp        = define("cell_up", "cell host", "1 if a member responds.")
	cellDrained   = define("cell_drained", "cell host", "1 if an operator has drained the cell.")
	cellInstances = define("cell_instances", "cell host", "Instances that the cell last reported.")
	cellCPU       = define("cell_cpu_ratio", "cell host", "Used share of the host's CPU, from 0 to 1.")
	cellMemory    = define("cell_memory_ratio", "cell host", "Used share of the host's memory.")
	cellDisk      = define("cell_disk_ratio", "cell host", "Used share of the state directory's file system.")

	workloadState    = define("workload_state", "workload state", "1 for the workload's current state.")
	workloadReplicas = define("workload_replicas", "workload", "Desired replicas.")
	workloadReady    = define("workload_ready", "workload", "Ready instances of the current version.")
	workloadServing  = define("workload_serving", "workload", "Ready instances of any version.")
	workloadMissing  = define("workload_missing", "workload", "Replicas that are not serving, completed or scheduled.")

	instanceCPU      = define("instance_cpu_seconds_total", instanceLabels, "CPU time of a local instance.")
	instanceMemory   = define("instance_memory_bytes", instanceLabels, "Memory use of a local instance.")
	instanceReceived = define("instance_received_bytes_total", instanceLabels, "Traffic to a local container.")
	instanceSent     = define("instance_sent_bytes_total", instanceLabels, "Traffic from a local container.")
	instanceRestarts = define("instance_restarts_total", instanceLabels, "Restarts of a local instance.")

	volumeState     = define("volume_state", "volume state", "1 for the volume's current state.")
	volumeKind      = define("volume_kind", "volume kind", "1 for the volume's kind, sync or snapshot.")
	volumeSize      = define("volume_size_bytes", "volume", "Size of the volume's data.")
	volumeFactor    = define("volume_replication_factor", "volume", "Desired replicas.")
	volumeReplicas  = define("volume_replicas", "volume", "Reachable replicas that have the data.")
	volumeCommitted = define("volume_committed_timestamp_seconds", "volume", "Time of the newest replicated snapshot.")
	volumeCapacity  = define("volume_capacity_bytes", "volume", "A synchronous volume's data and its free space.")
	volumeFlush     = define("volume_flush_seconds", "volume", "Recent average time that a flush of a synchronous volume takes.")
	volumeLag       = define("volume_replica_lag_bytes", "volume cell", "Writes that a replica of a synchronous volume lacks, up to 64 MiB.")

	vipAnnounced = define("vip_announced", "vip", "1 if a gateway announces the address.")
	vipGateways  = define("vip_gateways", "vip", "Live cells that can announce the address.")
	vipBackends  = define("vip_backends", "vip address", "Instances that get new connections to a port.")
	vipPackets   = define("vip_packets_total", "vip", "Client packets on the local cell.")
	vipDrops     = define("vip_dropped_packets_total", "vip reason", "Client packets dropped on the local cell.")
	bgpUp        = define("bgp_session_up", "peer", "1 if a local BGP session is established.")

	edgeUp           = define("ingress_edge_up", "cell host", "1 if the cell's edged is running.")
	routeEndpoints   = define("ingress_endpoints", "route state", "Endpoints of a route on the local edge.")
	routeHeld        = define("ingress_held_requests", "route", "Requests that wait for an instance on the local edge.")
	routeResponses   = define("ingress_responses_total", "route class", "Responses of the local edge, 1xx to 5xx.")
	certificateError = define("ingress_certificate_failing", "route", "1 if the local edge's last issuance failed.")
	certificateEnd   = define("ingress_certificate_expiry_timestamp_seconds", "route tls",
		"Expiry of the local edge's certificate, or 0 if it has none.")
)
