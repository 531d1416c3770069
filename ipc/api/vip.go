package api

// VIPInfo describes an external address.
type VIPInfo struct {
	Address  string    `json:"address"`
	Mode     string    `json:"mode"`               // l2, l3 or both
	Owner    string    `json:"owner,omitempty"`    // ID of the cell that announces it
	Gateways []string  `json:"gateways"`           // live cells that could announce it, including the owner
	Problems []string  `json:"problems,omitempty"` // why the other gateways cannot announce it
	Ports    []VIPPort `json:"ports"`
	// Packets and Drops count client packets on the local cell. Drops is keyed by reason.
	Packets uint64            `json:"packets"`
	Drops   map[string]uint64 `json:"drops,omitempty"`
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
}

// BGPSession describes a session between the local cell and a router.
type BGPSession struct {
	Peer        string `json:"peer"`
	Established bool   `json:"established"`
	BFD         string `json:"bfd,omitempty"` // up or down, if enabled
	Problem     string `json:"problem,omitempty"`
}
