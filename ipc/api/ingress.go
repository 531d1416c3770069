package api

import (
	"net/netip"
	"slices"
	"strconv"
	"time"
)

// Commands of the HTTP ingress. They need write access, except that edged's user may use those whose names begin with
// "CodeEdge", and CodeWatch, and nothing else.
const (
	CodeEdgeSync  Code = 0x70 // EdgeReport -> EdgeConfig (both JSON); ErrorAgain while the cell is catching up
	CodeEdgeFetch Code = 0x71 // empty -> the secrets of all edges (JSON [][]byte)
	CodeEdgeShare Code = 0x72 // all secrets that this edge holds (JSON [][]byte) -> empty
	CodeRenew     Code = 0x73 // u8: 0 replaces the ACME certificates, 1 the local CA -> empty
	// CodeRetryCertificates makes the edges repeat the failed orders of a workload's routes without waiting for their backoff.
	CodeRetryCertificates Code = 0x74 // the workload's name -> empty
)

// Limits of the HTTP ingress.
const (
	RoutesMax         = 256
	EdgeSecretsMax    = 2 * RoutesMax
	EdgeSecretSizeMax = 12 << 10
	edgeRequestMax    = 4 << 20
)

// States of an ingress endpoint.
const (
	EndpointUnknown   = "unknown"   // the edge has not reported on it
	EndpointPending   = "pending"   // not ready, or not reached by a probe yet
	EndpointRouting   = "routing"   // gets new requests
	EndpointDraining  = "draining"  // about to stop
	EndpointFinishing = "finishing" // draining, and has open requests other than WebSockets and event streams
	EndpointWithdrawn = "withdrawn" // stopping, and the edge sends it nothing any more
	EndpointEjected   = "ejected"   // unreachable, hung, or on a cell that seems to have failed
)

// Ingress is the state of the HTTP ingress in the whole cluster.
type Ingress struct {
	Edges  []Edge  `json:"edges"`
	Routes []Route `json:"routes"`
	CA     []byte  `json:"ca,omitempty"` // certificate of the local CA, in DER
	// Proxies has a route of kind RouteProxy for each port that an own proxy shares with the edges.
	Proxies []Route `json:"proxies,omitempty"`
}

// Edge is a cell that runs edged.
type Edge struct {
	Cell     string   `json:"cell,omitempty"`
	Up       bool     `json:"up"`
	Stopping bool     `json:"stopping,omitempty"`
	HTTP     []string `json:"http,omitempty"` // listening addresses
	HTTPS    []string `json:"https,omitempty"`
	DNS      bool     `json:"dns,omitempty"` // can answer DNS-01 challenges
	Problem  string   `json:"problem,omitempty"`
	// OnlyRecords is set if Problem concerns the DNS records, which all edges share, and the edge itself serves.
	OnlyRecords bool `json:"only_records,omitempty"`
	// Addresses are published in DNS while the edge is Healthy.
	Addresses []string `json:"addresses,omitempty"`
	Draining  bool     `json:"draining,omitempty"`  // the cell is drained or leaving
	Impaired  bool     `json:"impaired,omitempty"`  // one of its listeners could not be opened
	Unstable  bool     `json:"unstable,omitempty"`  // the cell has only just returned from a failure
	Suspected bool     `json:"suspected,omitempty"` // the cell does not answer, but has not been declared dead
}

// ListensOn reports whether the edge has a listener with a port number.
func (e Edge) ListensOn(port uint16) bool {
	return slices.ContainsFunc(slices.Concat(e.HTTP, e.HTTPS), func(text string) bool {
		address, err := netip.ParseAddrPort(text)
		return err == nil && address.Port() == port
	})
}

// Healthy reports whether new clients should be sent to the edge.
func (e Edge) Healthy() bool {
	isLeaving := e.Stopping || e.Draining
	return e.Up && !e.Impaired && !isLeaving
}

// RouteKind tells what the edges send to a route. It is empty for an ingress line.
type RouteKind string

// Values of RouteKind. The hosts of these routes contain a colon, so no visitor can name them.
const (
	// RouteProxy gets the host names that have no ingress line. Its host is a ProxyHost.
	RouteProxy RouteKind = "proxy"
	// RouteAuth gets the requests of forward_auth=. Its host is WORKLOAD:PORT. It is present only in EdgeConfig.
	RouteAuth RouteKind = "auth"
)

// ProxyHost returns the host of the own proxy's route for a port of the edges, as in "*:443".
func ProxyHost(port uint16) string { return "*:" + strconv.Itoa(int(port)) }

// Route is a port of a workload to which the edges send requests, usually because of an ingress line.
type Route struct {
	Kind           RouteKind       `json:"kind,omitempty"`
	Host           string          `json:"host"`
	Path           string          `json:"path,omitempty"`
	Workload       string          `json:"workload"` // name
	Project        string          `json:"project,omitempty"`
	Port           uint16          `json:"port"`
	TLS            string          `json:"tls"` // acme, local, custom or none
	TimeoutSeconds uint16          `json:"timeout_seconds"`
	HoldSeconds    uint16          `json:"hold_seconds"`
	Endpoints      []RouteEndpoint `json:"endpoints"`
	// Expected is set if a missing instance should come: the workload is not stopped, finished or crashing, and this
	// cell reaches at least half of the cluster. Edges hold requests only briefly without it.
	Expected bool `json:"expected,omitempty"`
	// Rules holds the values of the route's workload.RouteRule options by name. It is present only in EdgeConfig.
	Rules map[string]string `json:"rules,omitempty"`
	// Edges holds the observations of each edge that is up, by cell ID. It is absent in EdgeConfig.
	Edges map[string]RouteReport `json:"edges,omitempty"`
	// Probe tells whether the route answers. It is absent if the route is not probed, and in EdgeConfig.
	Probe *RouteProbe `json:"probe,omitempty"`

	// Families holds the workload.Families of an own proxy's port, if that port names its IP versions.
	Families uint8 `json:"families,omitempty"`

	// Gaps is present only in EdgeConfig.
	Gaps RouteGaps `json:"gaps,omitzero"`
	// Stops names the stopping instances of the project's other services. An edge reports each as withdrawn once the route has
	// no request in flight that cannot be sent again. It is present only in EdgeConfig.
	Stops []string `json:"stops,omitempty"`
	// ProbeOrder is present only in EdgeConfig.
	ProbeOrder ProbeOrder `json:"probe_order,omitzero"`
	// IdentityHeaders must be removed from requests; see workload.Spec.IdentityHeaders. It is present only in EdgeConfig.
	IdentityHeaders []string `json:"identity_headers,omitempty"`
	// AllowedSenders has the addresses of this host's containers of the workloads that allow= names. It is present only in EdgeConfig.
	AllowedSenders []netip.Addr `json:"allowed_senders,omitempty"`
	// Retry is the time of the latest CodeRetryCertificates for the host. It is present only in EdgeConfig.
	Retry time.Time `json:"retry,omitzero"`
}

// RouteGaps describes the gaps of a route's project, in which a service is between two instances. Each field is the
// longest time for which its condition will still hold, in nanoseconds.
type RouteGaps struct {
	Open      time.Duration `json:"open,omitempty"`      // any service has a gap
	Required  time.Duration `json:"required,omitempty"`  // a service that the route's workload requires has a gap
	Unsettled time.Duration `json:"unsettled,omitempty"` // any service has a gap, or has just returned or been replaced
	Excused   time.Duration `json:"excused,omitempty"`   // the same, for the services other than the route's workload
}

// ProbeOrder tells an edge when and how to probe a route.
type ProbeOrder struct {
	Path      string `json:"path"`              // empty if the route is not probed
	Rollout   uint64 `json:"rollout"`           // changes with each step of a rollout in the project
	Instances uint64 `json:"instances"`         // changes with the project's ready instances
	IsDoubted bool   `json:"doubted,omitempty"` // the probe fails at another edge
}

// ProbeResult is the result of an edge's latest probe of a route.
type ProbeResult struct {
	Rollout uint64 `json:"rollout"`           // of the ProbeOrder
	Failure string `json:"failure,omitempty"` // empty after a success
	// Seconds is how long a failed probe has waited for its result.
	Seconds uint8 `json:"seconds,omitempty"`
}

// ProbeState is the summary of a route's probes at all edges.
type ProbeState string

// Values of ProbeState.
const (
	ProbePending ProbeState = "pending" // there is no result since the latest step of a rollout
	ProbeOK      ProbeState = "ok"
	ProbeStopped ProbeState = "stopped" // the service has no replicas, so the route is not probed now
	ProbeFailing ProbeState = "failing" // at every edge that has tried
)

// RouteProbe is the result of the edges' latest requests for a route's page.
type RouteProbe struct {
	State   ProbeState `json:"state"`
	Failure string     `json:"failure,omitempty"` // why the probe fails, or failed before the service was stopped
	Since   time.Time  `json:"since,omitzero"`    // when it began to fail
	// Answered is set if a probe has succeeded since the project's latest rollout, even if later probes have failed.
	Answered bool `json:"answered,omitempty"`
}

// IsFailing reports whether the state is ProbeFailing. p may be nil.
func (p *RouteProbe) IsFailing() bool { return p != nil && p.State == ProbeFailing }

// Name returns the host and path, which identify the route.
func (r Route) Name() string { return r.Host + r.Path }

// RouteEndpoint is an instance behind a route, according to the cluster state alone.
type RouteEndpoint struct {
	ID      string `json:"id"` // the same on every cell
	Cell    string `json:"cell"`
	Address string `json:"address"` // as reached from this cell; empty if there is no path
	State   string `json:"state"`   // the best state that an edge may give it
	// Replica is the same for the instances that succeed each other.
	Replica   string `json:"replica"`
	Restarts  uint16 `json:"restarts,omitempty"`
	Stopping  bool   `json:"stopping,omitempty"`  // it has been told to stop
	Suspected bool   `json:"suspected,omitempty"` // its cell seems to have failed
	// ProxyProtocol is set if this instance of an own proxy expects a PROXY header.
	ProxyProtocol bool `json:"proxy_protocol,omitempty"`
}

// RouteReport is one edge's observation of a route.
type RouteReport struct {
	States  map[string]string `json:"states"`           // by RouteEndpoint.ID
	Expires time.Time         `json:"expires,omitzero"` // certificate expiry; zero if there is none
	Error   string            `json:"error,omitempty"`  // error from the last attempt to get a certificate
	// NeedsDNS is set if that attempt failed because the CA found no address for the host.
	NeedsDNS bool `json:"needs_dns,omitempty"`
	// StrayRecord is an AAAA record of the host that belongs to no known edge, and may have made that attempt fail.
	StrayRecord string `json:"stray_record,omitempty"`
	// Retried is the latest Route.Retry that Error answers. IsRetrying is set in a status while there is a later one.
	Retried    time.Time `json:"retried,omitzero"`
	IsRetrying bool      `json:"retrying,omitempty"`
	// Probe is present only in EdgeReport, once the edge has probed the route.
	Probe *ProbeResult `json:"probe,omitempty"`
	// Held is the number of requests that wait for an instance.
	Held int `json:"held,omitempty"`
	// Responses counts the status classes 1xx to 5xx since edged started. It is known for the local edge only.
	Responses [5]uint64 `json:"responses,omitzero"`
	// ResponseSeconds is the total time for which those requests waited for their headers. It is present only in EdgeReport.
	ResponseSeconds float64 `json:"response_seconds,omitempty"`
}

// EdgeReport is edged's state. Without listeners and a problem, it means that the cell is no longer an edge.
type EdgeReport struct {
	Edge   Edge                   `json:"edge"`
	Routes map[string]RouteReport `json:"routes"` // by Route.Name
	CA     []byte                 `json:"ca"`
	// Warnings names the limits that were hit recently. Only the edge's own cell shows them.
	Warnings []Alarm `json:"warnings,omitempty"`
	// Tunnels names the workloads that host policy trusts as proxies.
	Tunnels []string `json:"tunnels,omitempty"`
	// Vacated repeats EdgeConfig.Vacate once those ports are closed.
	Vacated []uint16 `json:"vacated,omitempty"`
}

// EdgeConfig is everything that edged learns about the cluster, apart from the shared secrets.
type EdgeConfig struct {
	Cluster uint64  `json:"cluster"`
	Cell    string  `json:"cell"`
	Routes  []Route `json:"routes"`
	Edges   []Edge  `json:"edges"`
	// These are the ranges of the cluster network, from which containers get their addresses.
	RangeIPv4 netip.Prefix `json:"range_ipv4"`
	RangeIPv6 netip.Prefix `json:"range_ipv6"`
	// HostNetworks are this host's own networks within those ranges, which have no containers.
	HostNetworks []netip.Prefix `json:"host_networks,omitempty"`
	// Tunnels has the addresses of this host's containers of EdgeReport.Tunnels.
	Tunnels []netip.Addr `json:"tunnels,omitempty"`
	// Vacate has the ports of a direct proxy that is stopped. The edge leaves them to the host's programs.
	Vacate []uint16 `json:"vacate,omitempty"`
	// Majority is set if this cell reaches more than half of the cells, itself included. While an edge is suspected,
	// only the cells that have answered since it fell silent count.
	Majority bool `json:"majority"`
	// Half is set if it reaches exactly half of them.
	Half bool `json:"half,omitempty"`
	// LacksVolumes is set if it can then serve no route, because the volumes are with the other half.
	LacksVolumes bool `json:"lacks_volumes,omitempty"`
	// Secrets changes when any edge's secrets do. Incomplete is set while some have not arrived on this cell.
	Secrets    uint64 `json:"secrets"`
	Incomplete bool   `json:"incomplete"`
	// MayRest lets an edge whose report stays the same send an empty CodeEdgeSync. The JSON reply is true if this configuration is
	// still current. Otherwise the edge sends its report.
	MayRest bool `json:"may_rest,omitempty"`
	// ACME certificates and a local CA from before these times must be replaced.
	Renew   time.Time `json:"renew"`
	RenewCA time.Time `json:"renew_ca"`
}
