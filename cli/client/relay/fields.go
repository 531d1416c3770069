package relay

import (
	"encoding"
	"reflect"
	"slices"
	"strings"
)

// shownFields lists, by type, the fields that a deploy key receives. Any other field or type is hidden. Before adding one,
// check that it says nothing about another project, or remove those parts in calls.go.
var shownFields = map[string]string{
	"api.HelloReply":   "Protocol Cell Version State Member",
	"api.CatchUp":      "Peers Living Answered",
	"api.KeyList":      "Keys",
	"api.Entries":      "Key Digest Entries Context",
	"api.EntryValue":   "Actor Sequence Value Text Deleted Sealed Launch",
	"api.ContextEntry": "Actor Sequence",
	"api.Event":        "Sequence Time Workload Cell Text Alarm Cleared Outage Unwatched",
	"api.Outage":       "Project Route Start End Cause",
	"api.Alarm":        "Code Severity Text Hint Cell Workload Volume Route Item Affects ClusterWide Reporter",

	"api.Status": "Cell Cells Network Workloads Volumes SyncCells SyncRoundTrips Conflicts Alarms NeedsHuman ClusterNetwork VIPs " +
		"Ingress Images SyncRefusals",
	"api.CellSelf":   "ID State Version Format Cluster Join Address Isolated Driver Incarnation UptimeSeconds Authoritative Helpers",
	"api.HelperInfo": "Name Connected SilentSeconds Version Degradations",
	"api.CellInfo": "ID Hostname Labels Address State Unreached Self InPlacement HeldSeconds Revoked Drained Reach Path Relay " +
		"ReplicaPath RTTMicrosecond HeardSeconds Version Arch Runtimes Devices CPUMillicores MemoryMiB LimitsEnforced " +
		"Forbidden Instances CPUPercent MemoryPercent DiskPercent VolumeSpaceMiB",
	"api.NetworkInfo": "Reach Scope Translated",
	"api.PushedImage": "Digest Cells Workloads InRegistry Copying",

	"api.WorkloadStatus": "Key Project Runtime Image Replicas Ready Serving State Reason Digest Instances Notes Desired Good " +
		"WasGood Stopped Release Restoring FromDocker VolumeGroup EveryCell RouteProblem HeldRequests ClosesPorts " +
		"Switched HasHealthCheck UnhealthyAfterSeconds PortCheck IsRehearsal",
	"api.PortCheck":  "State Answers Failure",
	"api.PortAnswer": "Port Status",
	"api.InstanceInfo": "Cell Slot State Address Ports Restarts Stops Digest ExitCode Placed PID OOMKills Reason BoundTo " +
		"Started Deadline Replaced Finishing Fetch",
	"api.Fetch":          "Bytes Total Work",
	"api.ConflictInfo":   "Key Digest Values",
	"api.Explanation":    "Key State Reason Notes Ranking Denials Admission Runs",
	"api.RankedCell":     "Cell Score Placed Fits Reason Instance",
	"api.AdmissionCheck": "Name Passed Detail",
	"api.JobRun":         "Started Result",

	"api.VolumeStatus": "Name Workloads Replication Capacity FlushSeconds Scrub ScrubBytes " +
		"State Owner Serving MovingTo Epoch Failover Bytes Factor Replicas Committed AtRisk FailoverAfterSeconds MaxLossSeconds " +
		"Candidates SnapshotSeconds BackupSeconds LastBackup Losses OnlyLease IsRehearsal RoomBytes HistoryBytes",
	"api.VolumeReplica": "Cell Member Reachable Offline Head Voter Current LagBytes Scrub HasData Branches Problem " +
		"Damaged Mixed CastingVote Denial InStepUntil LastWrite Stale Diverged AllocatedBytes RetiredBytes",
	"api.VolumeSnapshot": "Epoch Number Time",
	"api.VolumeLoss":     "ID Period Unfenced Acknowledged",
	"api.Period":         "From To",

	"api.ClusterNetwork": "Tunnel Driver Subnets Peers Services",
	"api.TunnelInfo":     "Cell Subnet Path Relay MTU HandshakeSeconds",
	"api.ServiceInfo":    "Name Addresses Networks Backends Published",
	"api.VIPInfo":        "Address Mode Owner Gateways Problems Ports",
	"api.VIPPort":        "Address Workload Target Backends Path Translated",
	"api.Ingress":        "Edges Routes Proxies CA",
	"api.Edge":           "Cell Up Stopping HTTP HTTPS DNS Problem OnlyRecords Addresses Draining Impaired Unstable Suspected",
	"api.Route":          "Kind Host Path Workload Project Port TLS TimeoutSeconds HoldSeconds Expected Endpoints Rules Edges Probe",
	"api.RouteProbe":     "State Failure Since Answered",
	"api.RouteEndpoint":  "ID Cell Address State Replica Restarts Stopping Suspected",
	"api.RouteReport":    "States Expires Error NeedsDNS IsRetrying Responses Held",

	"api.Release":     "Project ID Number Time Operator Commit Summary RollbackTo Outcome Revisions RestorePlan Refused",
	"api.Revision":    "Key Spec Statement Skipped",
	"api.KeptSecrets": "Digest Rotated Changes Launch IsEdit",

	"trust.View":      "Store Cell CellKey Isolated Skewed Settled Keys",
	"trust.Store":     "Pinned Root Cluster Epoch Heads History",
	"trust.Statement": "Header Subject Value Seen Signature",
	"trust.Header":    "Revision Cluster Epoch Signer Cell Stamp Floor Freeze Rollback",
	"trust.Seen":      "Writer Revision",
}

// hideUnlisted clears the fields, at any depth, that shownFields does not list. value must be settable, or a pointer.
func hideUnlisted(value reflect.Value) {
	// Such a type, as a time or an address, is one value in JSON.
	if value.Type().Implements(reflect.TypeFor[encoding.TextMarshaler]()) {
		return
	}

	switch value.Kind() {
	case reflect.Pointer:
		if !value.IsNil() {
			hideUnlisted(value.Elem())
		}
	case reflect.Slice, reflect.Array:
		if value.Type().Elem().Kind() == reflect.Uint8 {
			return
		}
		for i := range value.Len() {
			hideUnlisted(value.Index(i))
		}
	case reflect.Map:
		for _, key := range value.MapKeys() {
			element := reflect.New(value.Type().Elem()).Elem()
			element.Set(value.MapIndex(key))
			hideUnlisted(element)
			value.SetMapIndex(key, element)
		}
	case reflect.Interface:
		value.SetZero() // its content has no type that could be listed
	case reflect.Struct:
		shown := strings.Fields(shownFields[value.Type().String()])
		for field, content := range value.Fields() {
			if slices.Contains(shown, field.Name) {
				hideUnlisted(content)
			} else if field.IsExported() {
				content.SetZero()
			}
		}
	}
}
