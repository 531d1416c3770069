package workload

import (
	"cmp"
	"net/netip"
	"time"

	"colloid.net/internal/secret"
)

// Runtime is the runtime class that executes a workload (EXEC-4).
type Runtime uint8

// Runtime classes.
const (
	RuntimeOCI     Runtime = 1
	RuntimeWasm    Runtime = 2
	RuntimeProcess Runtime = 3
)

// SpecSizeMax bounds an encoded spec, in bytes. See also RegisterSizeMax.
const SpecSizeMax = 64 << 10

// Kind is the key prefix under which a workload is stored.
type Kind string

// Workload kinds.
const (
	KindSpread   Kind = "spread"
	KindStateful Kind = "stateful"
	KindWasm     Kind = "wasm"
	KindJob      Kind = "job"
)

// Protocol is a transport protocol.
type Protocol uint8

// Transport protocols.
const (
	TCP Protocol = 0
	UDP Protocol = 1
)

// Port is a port on which the workload listens. A nonzero Host publishes it; see [Spec.IsOnEveryCell] for where.
// Otherwise it is reachable only through VIPs and the cluster network. For RuntimeProcess, which uses the host network,
// Host equals Container.
type Port struct {
	Host, Container uint16
	Protocol        Protocol
	Address         netip.Addr // host address on which Host is published; the zero value means all
	Following       uint16     // number of further ports in a range that begins at Host and at Container
	HostMode        bool       // mode=host: published only where an instance runs
	Wildcard        bool       // *: open on every address on purpose, which is what 0.0.0.0 and [::] meant before Families
	Auto            bool       // PORT:auto: a process listens on a port of its own, and runnerd relays Host to it
	Families        Families   // the IP versions that the operator has named with 0.0.0.0 and [::]
}

// Modes of announcing a VIP to the external network.
const (
	VIPModeDefault uint8 = 0 // L2
	VIPModeL2      uint8 = 1 // ARP and neighbour discovery
	VIPModeL3      uint8 = 2 // BGP
	VIPModeBoth    uint8 = 3
	VIPModeHook    uint8 = 4 // a program on the gateway asks the provider to move the address
)

// Forwarding paths from the gateway to a backend on another cell.
const (
	VIPPathDefault uint8 = 0
	VIPPathDSR     uint8 = 1
	VIPPathNAT     uint8 = 2
	VIPPathTunnel  uint8 = 3
)

// VIP is one service address of the workload.
type VIP struct {
	Address  [16]byte // IPv6 or IPv4-mapped
	Port     uint16
	Target   uint16 // container port, 0 = see Spec.TargetOf
	Mode     uint8  // VIPModeDefault ... VIPModeHook
	Path     uint8  // VIPPathDefault ... VIPPathTunnel
	Protocol Protocol
	Edges    bool // the backends are the cluster's edges, not the workload's instances
}

// HealthKind selects the type of readiness probe.
type HealthKind uint8

// Kinds of health check.
const (
	HealthDefault HealthKind = 0 // the routes' ports listen, or else any TCP port; without ports, running is ready
	HealthTCP     HealthKind = 1
	HealthHTTP    HealthKind = 2
	HealthExec    HealthKind = 3
	HealthNone    HealthKind = 4
)

// Health is the readiness check.
type Health struct {
	Kind                HealthKind
	Port                uint16
	Path                string      // HTTP
	Command             secret.List // exec
	IntervalMillisecond uint32      // 0 = default 2000
	TimeoutMillisecond  uint32      // 0 = default 1000
	FailuresMax         uint8       // 0 = default 3
	// StartPeriodMillisecond is the time after a start during which failed checks do not count.
	StartPeriodMillisecond uint32
}

// RestartPolicy determines whether an instance is restarted when it exits.
type RestartPolicy uint8

// Restart policies.
const (
	RestartAlways    RestartPolicy = 0
	RestartOnFailure RestartPolicy = 1
	RestartNever     RestartPolicy = 2
)

// Failover is a stateful workload's policy for when its owner is unreachable.
type Failover uint8

// Failover policies.
const (
	FailoverDefault Failover = 0 // quorum
	FailoverQuorum  Failover = 1
	FailoverNone    Failover = 2 // the policy of a volume whose workload sets NoFailover; invalid in a Spec
	FailoverAP      Failover = 3
)

// UpdateDeadlineDefault applies if Update.DeadlineSeconds is 0.
const UpdateDeadlineDefault = 2 * time.Minute

// Update is the rolling update policy.
type Update struct {
	UnavailableMax  uint8  // 0 = default 1
	MinReadySeconds uint16 // see MinReady
	AutoRollback    bool
	// StopFirst makes an instance exit before its successor starts, even if both could run.
	StopFirst bool
	// SkipsPorts lets a release be good whatever the workload's ports answer.
	SkipsPorts bool
	// DeadlineSeconds is how long a replica of a new specification may take to become ready; 0 = default 120.
	DeadlineSeconds uint16
}

// MinReadyDefault is the default of min_ready, in seconds.
const MinReadyDefault = 10

// MinReady returns the length of the probation: how long a new revision must be ready in a replica to count as good.
func (u Update) MinReady() time.Duration {
	return time.Duration(cmp.Or(u.MinReadySeconds, MinReadyDefault)) * time.Second
}

// Constraint restricts the cells that may run the workload, for instance label "zone" = "a".
type Constraint struct {
	Label, Value string
	Negate       bool
}

// WasmMemoryDefault is the memory limit of a module that sets none, in MiB.
const WasmMemoryDefault = 256

// Spec describes one workload: the definition that its configuration text gives, and its [State].
// A zero field selects the default. Validate checks the limits.
type Spec struct {
	Runtime       Runtime
	Stateful      bool
	Deterministic bool
	NoFailover    bool
	Oversubscribe bool
	Replicas      uint16 // 0 stops all instances but keeps the workload
	CPUMillicores uint32 // limit; 0 = none; see also Reserved
	MemoryMiB     uint32
	Image         string // OCI reference, module URL, or absolute path of the binary
	ImageDigest   [32]byte
	Ports         []Port
	VIPs          []VIP
	Networks      []string // see JoinedNetworks
	NetworkMode   NetworkMode
	HostNetwork   string // with NetworkHost, the name under which host policy grants the host's network
	Aliases       []Alias
	Ingress       []Ingress
	ProxyProtocol bool // the edges begin each connection to one of ProxyPorts with a PROXY header
	Capabilities  uint32
	Volumes       []Volume
	HostMounts    []HostMount
	Group         string // workloads of one group share volumes by name and run on the same cell

	Replication          Replication
	ReplicationFactor    uint8
	Command              secret.List // replaces the image's entrypoint (OCI); for a process: not used
	Arguments            secret.List
	Environment          secret.List // NAME=value, sorted by name
	EnvironmentDigest    [32]byte    // digest of the sealed environment; zero = none
	Health               Health
	Restart              RestartPolicy
	RestartLimit         uint16 // with RestartOnFailure, the number of restarts after which an instance gives up; 0 = none
	DiscardsOutput       bool   // no log is kept
	Journal              Journal
	Update               Update
	Failover             Failover
	FailoverAfterSeconds uint32 // wait before a takeover of the volumes; 0 = FailoverAfterDefault
	MaxLossSeconds       uint32 // most writes that an automatic takeover may lose; 0 = MaxLossDefault
	Architecture         string // "amd64", "arm64", "" = any
	StopGraceSeconds     uint16 // 0 = StopGraceSecondsDefault
	User                 string
	Priority             int8
	Constraints          []Constraint
	PidsMax              uint32
	DiskMiB              uint32
	ReadOnlyRoot         bool
	UnknownInformative   [][]byte // complete non-critical TLV records from a newer version

	Container  Container
	StopSignal uint8  // 0 means the image's STOPSIGNAL, or SIGTERM
	Job        bool   // runs to completion; a job is Stateful exactly if it has volumes
	Schedule   string // cron expression of a job; see NextRun
	TimeZone   string // IANA name of the zone of Schedule; empty means UTC
	// TimeoutSeconds limits each attempt of a job, or is 0. An attempt that exceeds it exits with ExitTimedOut.
	TimeoutSeconds uint32
	EveryCell      bool // one instance on every eligible cell; Replicas is then 1
	DependsOn      []Dependency
	Avoid          []string // names of workloads with which this one must not share a cell
	Project        string   // groups workloads in the CLI; the name of a Compose project
	// ProjectSpelling is the name of a Compose project as it was written, such as my_app, if Project differs from that.
	ProjectSpelling string
	// Accepted has the names of the refusals about this definition that an operator has lifted, sorted. Only the CLI reads them.
	// They count for InstanceDigest, because an older host cannot leave them out.
	Accepted []string

	// DockerCompatible selects Docker's behaviour where Colloid's own differs: the container keeps its files (see
	// KeepsFiles), has Docker's names and resolver address, is not restarted for being unhealthy, and reserves only what
	// Reserve says.
	DockerCompatible bool
	Reserve          Reservation
	// ImageVolumes lists the paths that the image declares with VOLUME. `colloid apply` sets it with ImageDigest.
	ImageVolumes []string

	// Edit is set by [Spec.Edited]. The configuration text has no key for it, and a new definition has none.
	Edit Edit

	State
}
