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
)

// AdmissionRequest is the JSON payload of CodeAdmission.
type AdmissionRequest struct {
	Action string         `json:"action"`
	From   []netip.Prefix `json:"from,omitempty"` // unlock: source networks; empty means any address
	For    time.Duration  `json:"for,omitempty"`  // unlock: nanoseconds; 0 means no time limit
	Code   string         `json:"code,omitempty"` // approve: the joiner's code
}

// AdmissionReply answers CodeAdmission.
type AdmissionReply struct {
	Token  string `json:"token,omitempty"`  // token and lock: the cluster's join token
	Window string `json:"window,omitempty"` // unlock: a description of the window
}
