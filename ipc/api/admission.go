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
	// ConnectInvite moves nothing. It shows a way to this cell to one that is connecting with the same join token, and so
	// lets that one through a NAT or firewall. The reply is empty.
	ConnectInvite = 3
)

// Actions of an AdmissionRequest.
const (
	AdmissionToken   = "token"
	AdmissionLock    = "lock"
	AdmissionUnlock  = "unlock"
	AdmissionApprove = "approve"

	AdmissionCreateToken  = "token create"
	AdmissionListTokens   = "token ls"
	AdmissionRevokeToken  = "token revoke"
	AdmissionRotateTokens = "token rotate"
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

// RevokeRequest is the JSON payload of CodeRevoke.
type RevokeRequest struct {
	Cell string `json:"cell"` // ID of the cell to revoke
	// Keep lists the IDs of the cells that stay although they joined through or after Cell. All other such cells are
	// expelled.
	Keep []string `json:"keep,omitempty"`
	// Preview changes nothing, and reports the outcome of a revocation that keeps no cell.
	Preview       bool   `json:"preview,omitempty"`
	Authorization []byte `json:"authorization,omitempty"` // an operator's signed statement, at most 494 bytes
}

// RevokeReply answers CodeRevoke once the revocation is durable.
type RevokeReply struct {
	Secrets    []string `json:"secrets,omitempty"`    // that the revoked cell could have read
	Expelled   []string `json:"expelled,omitempty"`   // IDs of the cells that are expelled with it
	Dependents []string `json:"dependents,omitempty"` // Preview: those of them that are still members
	Remaining  []string `json:"remaining,omitempty"`  // IDs of all other cells on the allow list
	Workloads  []string `json:"workloads,omitempty"`  // last applied on an expelled cell, latest first
	// Unconfirmed lists the IDs of the other members that have not confirmed every revocation. To wait for them, repeat
	// the request with Preview.
	Unconfirmed []string `json:"unconfirmed,omitempty"`
}
