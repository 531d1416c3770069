package api

import (
	"net/netip"
	"time"
)

// Modes of a CodeConnect request.
const (
	ConnectMove    = 0 // move this cell, unless it has configuration
	ConnectMerge   = 1 // move this cell and import its configuration
	ConnectStartup = 2 // like --join: never separate this cell from the members of its cluster
)

// Actions of an AdmissionRequest.
const (
	AdmissionToken   = "token"
	AdmissionLock    = "lock"
	AdmissionUnlock  = "unlock"
	AdmissionApprove = "approve"

	AdmissionCreateToken = "token create"
	AdmissionListTokens  = "token ls"
	AdmissionRevokeToken = "token revoke"
)

// AdmissionRequest is the JSON payload of CodeAdmission.
type AdmissionRequest struct {
	Action string         `json:"action"`
	From   []netip.Prefix `json:"from,omitempty"` // unlock: source networks; empty means any address
	For    time.Duration  `json:"for,omitempty"`  // unlock and token create: nanoseconds; 0 means no time limit
	Code   string         `json:"code,omitempty"` // approval code or token ID
}

// AdmissionReply answers CodeAdmission.
type AdmissionReply struct {
	Token  string      `json:"token,omitempty"`  // token and lock: the cluster's join token
	Window string      `json:"window,omitempty"` // unlock: a description of the window
	Tokens []JoinToken `json:"tokens,omitempty"` // token create and token ls
}

// JoinToken describes a join token without its secret.
type JoinToken struct {
	ID      string    `json:"id"`
	Expires time.Time `json:"expires,omitzero"`
}

// KeyRequest is the JSON payload of CodeKey, which rotates the cluster key.
type KeyRequest struct {
	Revoke        string `json:"revoke,omitempty"`        // ID of a cell to revoke first
	Authorization []byte `json:"authorization,omitempty"` // operator's signature of the revocation, at most 480 bytes
}

// KeyReply answers CodeKey once the new key is durable. Only a revocation sets the lists.
type KeyReply struct {
	Rotations uint32   `json:"rotations"`
	Secrets   []string `json:"secrets,omitempty"`   // that the revoked cell could have read
	Admitted  []string `json:"admitted,omitempty"`  // IDs of the cells that it admitted
	Remaining []string `json:"remaining,omitempty"` // IDs of all cells that can obtain the new key
}
