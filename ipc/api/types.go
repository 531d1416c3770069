package api

import "time"

// The types below are the JSON documents of replies and, unchanged, the output of `-o json`: a field
// once published keeps its name and meaning. Cell ids are 16 hexadecimal digits, 64-bit hashes and
// digests too; times are RFC 3339, durations seconds.

// HelloReply answers CodeHello.
type HelloReply struct {
	Protocol int       `json:"protocol"`
	Cell     string    `json:"cell"`
	Version  string    `json:"version"`
	State    CellPhase `json:"state"`
	// Joining explains why a join requested at startup has not completed. It is otherwise empty.
	Joining string `json:"joining,omitempty"`
	// JoinFailed is set with Joining once an attempt has failed. The cell keeps trying.
	JoinFailed bool `json:"join_failed,omitempty"`
	// Member is true if the cell has ever shared its current cluster with another cell.
	Member bool `json:"member,omitempty"`
}

// Status answers CodeStatus. NeedsHuman decides exit code 3.
type Status struct {
	Cell      CellSelf         `json:"cell"`
	Cells     []CellInfo       `json:"cells"`
	Network   NetworkInfo      `json:"network"`
	Workloads []WorkloadStatus `json:"workloads"`
	Volumes   []VolumeStatus   `json:"volumes,omitempty"`
	// SyncCells lists the cells, alive or not, that accept replicas of synchronous volumes.
	SyncCells []string `json:"sync_cells,omitempty"`
	// SyncRefusals says, by cell, why a host that may allow synchronous volumes accepts no new replica at present.
	SyncRefusals map[string]string `json:"sync_refusals,omitempty"`
	// SyncRoundTrips has, for each of the SyncCells, the milliseconds that it has measured to its nearest peers.
	SyncRoundTrips map[string]map[string]int `json:"sync_round_trips_ms,omitempty"`
	// Witness is the witness in the answering host's policy, or nil.
	Witness *Witness `json:"witness,omitempty"`

	Conflicts  []ConflictInfo `json:"conflicts"`
	Alarms     []Alarm        `json:"alarms"`
	NeedsHuman bool           `json:"needs_human"`
	Metrics    []Metric       `json:"metrics,omitempty"`

	ClusterNetwork *ClusterNetwork `json:"cluster_network,omitempty"` // nil if the cell has none
	VIPs           []VIPInfo       `json:"vips,omitempty"`
	Ingress        *Ingress        `json:"ingress,omitempty"`
	BGP            []BGPSession    `json:"bgp,omitempty"`
	Control        *BundleStatus   `json:"control,omitempty"` // nil without a control plane
	Outbox         *OutboxStatus   `json:"outbox,omitempty"`
	Backups        []BackupHost    `json:"backups,omitempty"`
	Images         []PushedImage   `json:"images,omitempty"`
	Updates        []UpdateNote    `json:"updates,omitempty"`

	Protections []Protection `json:"protections,omitempty"` // those that the cluster has or expects

	// Next is set if this is a page that more workloads follow. [ReadStatus] joins the pages.
	Next string `json:"next,omitempty"`
}

// CellSelf describes the local cell.
type CellSelf struct {
	ID             string       `json:"id"`
	State          CellPhase    `json:"state"`
	Version        string       `json:"version"`
	Format         int          `json:"format,omitempty"` // of its data and messages; 0 before format 4
	Cluster        string       `json:"cluster"`
	Join           string       `json:"join"`                  // open or locked
	JoinWindow     string       `json:"join_window,omitempty"` // networks and remaining time, if open
	Address        string       `json:"address"`
	Isolated       string       `json:"isolated,omitempty"` // set while this cell reaches less than half of the cluster
	Driver         string       `json:"driver"`             // "io_uring (defer-taskrun)", "epoll (io_uring refused: ...)"
	Incarnation    uint32       `json:"incarnation"`
	UptimeSeconds  int64        `json:"uptime_seconds"`
	Authoritative  bool         `json:"authoritative"`
	Keys           int          `json:"keys"`
	StateDirectory string       `json:"state_directory"`
	Helpers        []HelperInfo `json:"helpers"`
}

// HelperInfo describes a helper on the local cell.
type HelperInfo struct {
	Name      string `json:"name"`
	Connected bool   `json:"connected"`
	// SilentSeconds is how long a connected helper has been unresponsive, or 0.
	SilentSeconds int64    `json:"silent_seconds,omitempty"`
	Version       string   `json:"version,omitempty"`
	Degradations  []string `json:"degradations,omitempty"`
}

// LeaveReply lists the instances still running after a leave. If there are none, the reply is empty.
type LeaveReply struct {
	Left []LeftInstance `json:"left"`
}

// LeftInstance is an instance left running without supervision.
type LeftInstance struct {
	Key  string `json:"key"`
	Slot int    `json:"slot"`
	PID  int    `json:"pid,omitempty"` // 0 = not known
}

// CellInfo is one member as this cell knows it.
type CellInfo struct {
	ID             string            `json:"id"`
	Hostname       string            `json:"hostname,omitempty"`
	Labels         map[string]string `json:"labels,omitempty"`
	Address        string            `json:"address"`
	State          MemberState       `json:"state"`
	Unreached      bool              `json:"unreached,omitempty"` // not responding to the local cell, regardless of State
	Self           bool              `json:"self,omitempty"`
	InPlacement    bool              `json:"in_placement"`
	HeldSeconds    int               `json:"held_seconds,omitempty"` // remaining flap damping after recovery
	Revoked        bool              `json:"revoked,omitempty"`
	Drained        bool              `json:"drained,omitempty"`      // drained by an operator
	Reach          string            `json:"reach"`                  // reachability: public, punched, relayed, unknown
	Path           string            `json:"path,omitempty"`         // direct, punched, relayed, unproven, none: from this cell to it
	Relay          string            `json:"relay,omitempty"`        // the cell a relayed path goes through
	PathSeconds    float64           `json:"path_seconds"`           // age of the path, 0 = not known
	PathAttempts   int               `json:"path_attempts"`          // hole punching attempts by either side
	ReplicaPath    string            `json:"replica_path,omitempty"` // of synchronous volumes; empty without a connection
	RTTMicrosecond int64             `json:"rtt_us"`
	HeardSeconds   float64           `json:"heard_seconds"` // time since the last verified datagram, -1 = never
	Version        string            `json:"version,omitempty"`
	Arch           string            `json:"arch,omitempty"`
	Runtimes       []string          `json:"runtimes"`
	Forbidden      []string          `json:"forbidden_runtimes,omitempty"` // runtimes that host policy disables
	Devices        []string          `json:"devices,omitempty"`            // devices that the host has and its policy grants
	CPUMillicores  uint32            `json:"cpu_millicores"`
	MemoryMiB      uint32            `json:"memory_mib"`
	LimitsEnforced bool              `json:"limits_enforced"`
	Instances      int               `json:"instances"`
	CPUPercent     *int              `json:"cpu_percent,omitempty"` // smoothed host CPU usage, or nil if unknown
	MemoryPercent  *int              `json:"memory_percent,omitempty"`
	DiskPercent    *int              `json:"disk_percent,omitempty"`
	// VolumeSpaceMiB is roughly the free disk space that volumes may use, or nil if that is unknown.
	VolumeSpaceMiB *uint32 `json:"volume_space_mib,omitempty"`
}

// Values of CellInfo.ReplicaPath.
const (
	ReplicasDirect   = "direct" // TCP between the hosts
	ReplicasInTunnel = "tunnel" // through the cluster network, which may be relayed
)

// NetworkInfo describes how peers reach the local cell.
type NetworkInfo struct {
	Reach      string          `json:"reach"`      // public, punched, relayed, unknown
	Scope      string          `json:"scope"`      // the address scope that was probed
	Translated bool            `json:"translated"` // behind a NAT
	Observed   string          `json:"observed,omitempty"`
	Mapping    string          `json:"mapping"` // none, one-port, per-destination, unknown
	Filter     string          `json:"filter"`  // open, closed, unknown
	HomeRelays []HomeRelayInfo `json:"home_relays"`
	Candidates []AddressInfo   `json:"candidates"`
}

// HomeRelayInfo describes a home relay of the local cell.
type HomeRelayInfo struct {
	Cell         string  `json:"cell"`
	Hostname     string  `json:"hostname,omitempty"`
	HeardSeconds float64 `json:"heard_seconds"` // time since its last direct datagram; -1 = never
}

// AddressInfo is one published address.
type AddressInfo struct {
	Address string `json:"address"`
	Reach   string `json:"reach"`
}

// WorkloadStatus describes one workload. Digest identifies the version that should be running.
type WorkloadStatus struct {
	Key       string         `json:"key"`
	Project   string         `json:"project,omitempty"`
	Runtime   string         `json:"runtime"`
	Image     string         `json:"image"`
	Replicas  int            `json:"replicas"`
	Ready     int            `json:"ready"`   // ready instances of version Digest on their assigned cells
	Serving   int            `json:"serving"` // ready instances of any version, on any cell
	State     WorkloadState  `json:"state"`
	Reason    string         `json:"reason,omitempty"`
	Digest    string         `json:"digest"`
	Instances []InstanceInfo `json:"instances"`
	Notes     []string       `json:"notes,omitempty"`   // settings that are not enforced
	Desired   string         `json:"wanted,omitempty"`  // the applied digest, while rolled back
	Good      bool           `json:"good,omitempty"`    // this version was ready everywhere
	Stopped   bool           `json:"stopped,omitempty"` // by `colloid stop`
	// WasGood is set if this version has been good, even if it has been restarted since. A rollback is then no remedy for it.
	WasGood bool `json:"was_good,omitempty"`
	// Release is the number of its project's latest release, whatever its outcome.
	Release uint32 `json:"release,omitempty"`
	// Restoring is set while a restore of its project keeps it from running.
	Restoring bool `json:"restoring,omitempty"`
	// FromDocker is set besides Restoring if the data comes from Docker, in a move.
	FromDocker bool `json:"from_docker,omitempty"`
	// IsRehearsal is set for a workload of the copy that `colloid update` makes.
	IsRehearsal bool `json:"rehearsal,omitempty"`
	// RouteProblem explains why visitors cannot reach a workload that is otherwise ok. It affects no decision.
	RouteProblem string `json:"route_problem,omitempty"`
	// PortCheck is set if any of its ports has answered an HTTP request after a release.
	PortCheck *PortCheck `json:"port_check,omitempty"`
	// HeldRequests is the number of its requests that wait for an instance, on all edges.
	HeldRequests int `json:"held_requests,omitempty"`
	// Switched is set while an old version still runs, but every reachable host and edge sends all new traffic to this version.
	Switched bool `json:"switched,omitempty"`
	// ClosesPorts is set if it has been stopped, and the answering host has yet to free its published ports.
	ClosesPorts bool `json:"closes_ports,omitempty"`
	// NoOtherHost is the reason why no other host could run a service that runs on one host. It is empty in a cluster of one host.
	NoOtherHost string `json:"no_other_host,omitempty"`
	// VolumeGroup is the name of its volumes without their number. Unlike VolumeStatus.Workloads, it also covers a
	// workload without replicas.
	VolumeGroup string `json:"volume_group,omitempty"`
	// EveryCell is set for `replicas all`. Such replicas belong to their cells, so their numbers may have gaps or repeat.
	EveryCell bool `json:"every_cell,omitempty"`
	// HasHealthCheck is set if its definition has a health check.
	HasHealthCheck bool `json:"has_health_check,omitempty"`
	// UnhealthyAfterSeconds is how long after its start Docker calls a container unhealthy that has never passed that check.
	UnhealthyAfterSeconds int `json:"unhealthy_after_seconds,omitempty"`
}

// InstanceInfo is one instance anywhere in the cluster, from the ep.* keys.
type InstanceInfo struct {
	Cell     string        `json:"cell"`
	Slot     int           `json:"slot"`
	State    InstanceState `json:"state"`
	Address  string        `json:"address,omitempty"`
	Ports    []uint16      `json:"ports,omitempty"`
	Restarts int           `json:"restarts"`        // of this instance, after it exited or failed its health check
	Stops    int           `json:"stops,omitempty"` // of its replica by Colloid, as for an update or a move
	Digest   string        `json:"digest"`
	ExitCode *int          `json:"exit_code,omitempty"` // set in state ended or failed; -1 = unknown
	Placed   bool          `json:"placed"`              // false for a surplus instance waiting for its replacement
	PID      int           `json:"pid,omitempty"`       // local instances only
	OOMKills int           `json:"oom_kills,omitempty"` // local instances only
	Reason   string        `json:"reason,omitempty"`
	// Replaced is set if another version of its replica is ready on its host, and gets the new connections.
	Replaced bool `json:"replaced,omitempty"`
	// Finishing is set if an update has replaced the instance, which stays only until its open requests have ended.
	Finishing bool `json:"finishing,omitempty"`
	// BoundTo has an entry for each of Ports if any is published on one address only: that address, or "" for Address.
	BoundTo []string `json:"bound_to,omitempty"`
	// Fetch is set while its image or module is being fetched.
	Fetch Fetch `json:"fetch,omitzero"`
	// Started is when its process last started. It is not set while the instance is being launched, or if that has failed.
	Started time.Time `json:"started,omitzero"`
	// Deadline is when its rollout fails unless it is ready. It is set while a new instance fails its health check.
	Deadline time.Time `json:"deadline,omitzero"`
}

// Fetch is the progress of an image or module.
type Fetch struct {
	Bytes uint64 `json:"bytes"`           // downloaded so far
	Total uint64 `json:"total,omitempty"` // the size of the download, once it is known
	// Work changes whenever the host downloads or unpacks any image, and so also while this one waits its turn.
	Work uint64 `json:"work"`
}

// ConflictInfo describes a key with concurrent values.
type ConflictInfo struct {
	Key    string       `json:"key"`
	Digest string       `json:"digest"` // identifies the conflicting values, for resolve --seen
	Values []EntryValue `json:"values"`
}

// EntryValue is one concurrent value of a key.
type EntryValue struct {
	Actor    string `json:"actor"`
	Sequence uint64 `json:"sequence"`
	Value    []byte `json:"value"` // base64 in JSON
	Text     string `json:"text,omitempty"`
	Deleted  bool   `json:"deleted,omitempty"`
	// Sealed lists the names of a spec's secrets and files, never their values.
	Sealed []string `json:"sealed,omitempty"`
	// Launch holds the settings of a large spec that are not in Value; see workload.Join.
	Launch []byte `json:"launch,omitempty"`
}

// ContextEntry is one pair of a key's causal context.
type ContextEntry struct {
	Actor    string `json:"actor"`
	Sequence uint64 `json:"sequence"`
}

// Entries answers CodeGet and comes with CONFLICT replies.
type Entries struct {
	Key     string         `json:"key"`
	Digest  string         `json:"digest"`
	Entries []EntryValue   `json:"entries"`
	Context []ContextEntry `json:"context"`
}

// KeyList answers CodeList.
type KeyList struct {
	Keys []string `json:"keys"`
}

// Metric is one counter or gauge.
type Metric struct {
	Name  string  `json:"name"`
	Help  string  `json:"help"`
	Kind  string  `json:"kind"` // counter, gauge
	Value float64 `json:"value"`
}

// PeerList answers CodePeers: the routing table, for debugging.
type PeerList struct {
	Peers []CellInfo `json:"peers"`
}

// ConnectReply answers CodeConnect.
type ConnectReply struct {
	Cluster string `json:"cluster"`
	Members int    `json:"members"`
}

// Explanation answers CodeExplain: the ranking and the reason for each cell passed over.
type Explanation struct {
	Key     string        `json:"key"`
	State   WorkloadState `json:"state"`
	Reason  string        `json:"reason,omitempty"`
	Notes   []string      `json:"notes,omitempty"` // settings that are not enforced
	Ranking []RankedCell  `json:"ranking"`
	// Denials holds the reason of each host that refuses to run the current version, by cell ID.
	Denials map[string]string `json:"denials,omitempty"`
	// Admission is set if the cluster requires operator signatures.
	Admission []AdmissionCheck `json:"admission,omitempty"`
	// Runs lists the latest runs of a scheduled job, newest first.
	Runs []JobRun `json:"runs,omitempty"`
}

// JobRun is one run of a scheduled job.
type JobRun struct {
	Started string `json:"started"` // RFC 3339 in UTC, rounded down to the minute
	Result  string `json:"result"`  // "active", or how it ended, as in "failed (exit 3)"
}

// RankedCell is one cell of a workload's ranking, best first.
type RankedCell struct {
	Cell     string `json:"cell"`
	Score    string `json:"score"`
	Placed   bool   `json:"placed"`
	Fits     bool   `json:"fits,omitempty"`   // the cell has no replica, and could take one
	Closed   bool   `json:"closed,omitempty"` // the cell suits the workload, but takes no new instances, as during a drain
	Reason   string `json:"reason"`           // "placed", "not needed", or the reason it was skipped
	Instance string `json:"instance,omitempty"`
}
