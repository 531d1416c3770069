package api

// CodeVIPs needs read access, and takes up to two seconds. With an empty payload, it returns []VIPInfo (JSON) with the
// owners' counts. With addresses separated by spaces, it has the gateways probe them, and fails if one is in use
// outside the cluster.
const CodeVIPs Code = 0x38

// VIPInfo describes an external address.
type VIPInfo struct {
	Address  string    `json:"address"`
	Mode     string    `json:"mode"`               // l2, l3 or both
	Owner    string    `json:"owner,omitempty"`    // ID of the cell that announces it
	Gateways []string  `json:"gateways"`           // live cells that could announce it, including the owner
	Problems []string  `json:"problems,omitempty"` // why the other gateways cannot announce it
	Ports    []VIPPort `json:"ports"`
	// CountedBy is the ID of the cell whose counts these are, or empty if it did not answer. In Status it is the local
	// cell. Packets is the sum over Ports, and Drops is keyed by reason.
	CountedBy string            `json:"counted_by,omitempty"`
	Packets   uint64            `json:"packets"`
	Drops     map[string]uint64 `json:"drops,omitempty"`
}

// VIPPort describes one forwarded port of a VIP.
type VIPPort struct {
	Address  string `json:"address"` // ADDRESS:PORT[/udp]
	Workload string `json:"workload"`
	Target   uint16 `json:"target"`
	Backends int    `json:"backends"` // number of backends that get new connections
	Path     string `json:"path"`     // nat, tunnel or dsr
	// Translated is the number of backends on other cells that are reached through NAT.
	Translated int `json:"translated"`
	// Packets and Bytes count the forwarded requests since bpfd started. Segments that the kernel merged count once.
	Packets    uint64    `json:"packets"`
	Bytes      uint64    `json:"bytes"`
	XDPPackets uint64    `json:"xdp_packets,omitempty"` // the part of Packets that XDP forwarded
	Cells      []VIPCell `json:"cells,omitempty"`       // the 24 busiest
}

// VIPCell counts the requests of a VIPPort that went to the backends on one cell.
type VIPCell struct {
	Cell    string `json:"cell"` // ID
	Packets uint64 `json:"packets"`
	Bytes   uint64 `json:"bytes"`
}

// BGPSession describes a session between the local cell and a router.
type BGPSession struct {
	Peer        string `json:"peer"`
	Established bool   `json:"established"`
	BFD         string `json:"bfd,omitempty"` // up or down, if enabled
	Problem     string `json:"problem,omitempty"`
}
