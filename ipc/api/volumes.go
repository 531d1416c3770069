package api

import "time"

// CodeVolume needs write access. It takes a VolumeRequest (JSON) and returns nothing.
const CodeVolume Code = 0x30

// VolumeRequest removes a volume group or forces its owner.
type VolumeRequest struct {
	Name   string `json:"name"`
	Remove bool   `json:"remove,omitempty"`
	// Owner becomes the owner without a vote, provided that the group is still in Epoch. The request may get lost, so
	// repeat it until status shows a later epoch.
	Owner uint64 `json:"owner,omitempty"`
	Epoch uint64 `json:"epoch,omitempty"`
	Empty bool   `json:"empty,omitempty"` // Owner may start without data
}

// VolumeStatus describes the volumes of one replica of a workload, or of a group of workloads.
type VolumeStatus struct {
	Name      string   `json:"name"`
	Workloads []string `json:"workloads"` // empty if the workloads were deleted
	// HostDirectories names the volumes of the group that are directories of the owner's host. They are in no snapshot
	// or replica.
	HostDirectories []string `json:"host_directories,omitempty"`
	// Tied is set if the group has, or last had, host directories. It then stays on its owner until it is released.
	Tied bool `json:"tied,omitempty"`
	// State is ok, unused, starting, moving, degraded, behind, conflict or unavailable.
	State    string          `json:"state"`
	Owner    string          `json:"owner,omitempty"`
	Serving  bool            `json:"serving"`
	MovingTo string          `json:"moving_to,omitempty"`
	Epoch    uint64          `json:"epoch"`
	Failover string          `json:"failover,omitempty"` // the policy in effect
	Bytes    uint64          `json:"bytes"`
	Factor   int             `json:"replication_factor"` // limited to the number of cells
	Replicas []VolumeReplica `json:"replicas"`
	// Committed is the newest snapshot that two cells hold (or one cell, if there is only one replica).
	Committed VolumeSnapshot `json:"committed,omitzero"`
	// LostFrom and LostTo bound the writes that the last failover lost.
	LostFrom time.Time `json:"lost_from,omitzero"`
	LostTo   time.Time `json:"lost_to,omitzero"`
}

// VolumeSnapshot identifies a snapshot. Snapshots are ordered by epoch and then by number.
type VolumeSnapshot struct {
	Epoch  uint64    `json:"epoch"`
	Number uint64    `json:"number"`
	Time   time.Time `json:"time"`
}

// VolumeReplica describes one cell's copy of a volume group.
type VolumeReplica struct {
	Cell      string         `json:"cell"`
	Member    bool           `json:"member"` // in the replica set; otherwise it is joining, retiring or holds a branch
	Reachable bool           `json:"reachable"`
	Head      VolumeSnapshot `json:"head,omitzero"`
	HasData   bool           `json:"has_data"`
	Branches  int            `json:"branches,omitempty"`
	Problem   string         `json:"problem,omitempty"`
}
