package api

// ClusterNetwork describes the container network as the answering cell sees it.
type ClusterNetwork struct {
	Tunnel   string        `json:"tunnel"` // wireguard
	Driver   string        `json:"driver"` // kernel, userspace
	Subnets  []string      `json:"subnets"`
	Peers    []TunnelInfo  `json:"peers"`
	Services []ServiceInfo `json:"services"`
}

// TunnelInfo describes the tunnel to one cell.
type TunnelInfo struct {
	Cell             string `json:"cell"`
	Subnet           string `json:"subnet"`
	Path             string `json:"path"`            // direct, punched, relayed, none
	Relay            string `json:"relay,omitempty"` // cell ID
	MTU              int    `json:"mtu"`
	HandshakeSeconds int64  `json:"handshake_seconds"` // age of the last WireGuard handshake, or -1
}

// ServiceInfo describes the service address of one workload.
type ServiceInfo struct {
	Name      string   `json:"name"`
	Addresses []string `json:"addresses"` // IPv4 first
	Networks  []string `json:"networks"`
	Backends  []string `json:"backends"`            // instances that get new connections
	Published []string `json:"published,omitempty"` // ports, in configuration syntax
}
