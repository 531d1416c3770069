package api

import (
	"context"
	"net"
	"net/netip"
)

// Commands for the optional control plane.
const (
	CodeControlDial    Code = 0x63 // r  a member's public key -> empty; the connection then leads to that member
	CodeControlOffer   Code = 0x64 // w  ControlOffer (JSON) -> empty; expires unless it is repeated
	CodeControlPublish Code = 0x65 // w  encoded statement of a member -> empty
)

// ControlOffer describes a running controld. Its cell publishes it under ControlOfferKey.
type ControlOffer struct {
	Key     string         `json:"key"`     // hexadecimal
	Address netip.AddrPort `json:"address"` // meshd replaces a wildcard with the cell's address
	Problem string         `json:"problem,omitempty"`
	Mirror  string         `json:"mirror,omitempty"` // why the PostgreSQL mirror is behind
}

// ControlOfferKey returns the key of a cell's ControlOffer.
func ControlOfferKey(cell string) string { return "health." + cell + ".control" }

// ControlStatus is the output of "colloid cluster control status".
type ControlStatus struct {
	Enabled bool            `json:"enabled"`
	Epoch   uint64          `json:"epoch"`
	Quorum  bool            `json:"quorum"`           // a majority has just confirmed the leader
	Leader  string          `json:"leader,omitempty"` // cell ID
	Index   uint64          `json:"index"`
	Members []ControlMember `json:"members"`
}

// ControlMember describes one member of the control plane.
type ControlMember struct {
	Cell    string `json:"cell"`
	Host    string `json:"host,omitempty"`
	Address string `json:"address"`
	State   string `json:"state"` // leader, follower, candidate, idle, failing (cannot write its log) or unreachable
	Voter   bool   `json:"voter"`
	Index   uint64 `json:"index"`
	Error   string `json:"error,omitempty"`
}

// BundleStatus is one host's judgment of the newest bundle from the control plane.
type BundleStatus struct {
	Epoch            uint64 `json:"epoch"`
	Index            uint64 `json:"index"`
	Trusted          bool   `json:"trusted"`  // signed by a member of the current roster
	Complete         bool   `json:"complete"` // exactly the bundle's revisions are in effect
	Fresh            bool   `json:"fresh"`
	Skewed           bool   `json:"skewed"`
	AgeMilliseconds  int64  `json:"age_ms"`           // since it arrived
	SkewMilliseconds int64  `json:"skew_ms"`          // the host's clock at arrival minus the bundle's time
	Action           string `json:"action,omitempty"` // hold or stop
}

// OutboxStatus counts a cell's observations that the control plane has not committed.
type OutboxStatus struct {
	Waiting  int `json:"waiting"`
	Buffered int `json:"buffered"` // of Waiting, those that have outlasted a failed delivery or a restart
}

// Control connects to the control plane member that has a public key. The daemon provides the TLS layer.
func (d Dialer) Control(ctx context.Context, key [32]byte) (net.Conn, error) {
	connection, err := d()
	if err != nil {
		return nil, err
	}
	defer context.AfterFunc(ctx, func() { connection.Close() })()

	client := newClient(connection)
	client.Timeout = -1
	if _, err := client.Do(CodeControlDial, key[:]); err != nil {
		connection.Close()
		return nil, err
	}

	return connection, nil
}
