package api

import (
	"time"
)

// Commands for releases. CodeRecordRelease assigns the number. Given a release without revisions, it stores only the
// outcome of the one that has its ID, and the reply is empty.
const (
	CodeReleases      Code = 0x40 // r  project -> []Release (JSON), newest first
	CodeRecordRelease Code = 0x41 // w  Release -> Release without its revisions (both JSON)
	CodeKeepSecrets   Code = 0x42 // w  KeepSecrets -> KeptSecrets (both JSON)
	// CodeAttendRestore needs write access. It takes a project, and tells the cluster that a command is working on its restore.
	CodeAttendRestore Code = 0x43
	// CodeRestorePlan needs read access. It takes a project, a dot and an ID, and returns a Release with a RestorePlan (JSON).
	CodeRestorePlan Code = 0x44
)

// ReleasesRetained is how many of a project's newest releases are kept, with their snapshots. The last good one is kept besides.
const ReleasesRetained = 8

// RefusedImage begins Release.Refused if `up` has only kept out failed images. The names of the workloads follow.
const RefusedImage = "failed-image"

// RestoreHeartbeat is how often a command that restores a project sends CodeAttendRestore.
const RestoreHeartbeat = 10 * time.Second

// releaseRequestMax replaces RequestMax for CodeRecordRelease.
const releaseRequestMax = 2 << 20

// ReleaseOutcome is how a release has fared.
type ReleaseOutcome string

// Values of ReleaseOutcome.
const (
	ReleaseGood     ReleaseOutcome = "good" // it has passed its probation
	ReleaseFailed   ReleaseOutcome = "failed"
	ReleaseUnproven ReleaseOutcome = "unproven" // it is in progress, or was replaced while it was
)

// Release is the state of a project after an apply, a rollback or a restore. A workload outside a project is a project
// of one. Any member can write a release, so it proves nothing except through the signatures of its revisions.
type Release struct {
	Project string `json:"project"`
	ID      string `json:"id"` // unique; 16 hexadecimal digits
	// Number counts the project's releases from 1. Those on the two sides of a partition can have the same.
	Number   uint32    `json:"number"`
	Time     time.Time `json:"time"` // on the operator's clock
	Operator string    `json:"operator"`
	Commit   string    `json:"commit,omitempty"` // of the git repository that holds the files
	Summary  string    `json:"summary"`
	// RollbackTo is the number of the release to which a rollback has returned, or 0.
	RollbackTo uint32 `json:"rollback_to,omitempty"`
	// Outcome is stored before a command replaces this release. While it is current, clients derive it from the status.
	Outcome   ReleaseOutcome `json:"outcome"`
	Revisions []Revision     `json:"revisions,omitempty"`
	// Refused names the refusals because of which `up` has started this release again, in place of a new one. It is stored with
	// Outcome.
	Refused []string `json:"refused,omitempty"`
	// RestorePlan is set if this is not a release yet, but what the CLI needs to continue a restore. It has no number, is not
	// listed, and is removed some minutes after the restore has ended.
	RestorePlan []byte `json:"restore_plan,omitempty"`
}

// Revision is one workload of a release.
type Revision struct {
	Key  string `json:"key"`
	Spec []byte `json:"spec"` // the value of the key
	// Statement is the encoded trust.Statement that signed Spec, if the cluster requires one.
	Statement []byte `json:"statement,omitempty"`
	// Skipped is set for a job that the command did not cover, and that therefore does not decide the outcome.
	Skipped bool `json:"skipped,omitempty"`
}

// KeepSecrets asks a cell to store an old environment of a workload with the values that its secrets have in the present
// one. Both are named as in workload.Spec.EnvironmentDigest. Present is zero if there is none.
type KeepSecrets struct {
	Key     string   `json:"key"`
	Old     [32]byte `json:"old"`
	Present [32]byte `json:"present"`
}

// KeptSecrets answers KeepSecrets. It has names, but no values.
type KeptSecrets struct {
	Digest  [32]byte `json:"digest"`            // of the new environment
	Rotated []string `json:"rotated,omitempty"` // the secrets that differ between the old and the present one
	Changes []string `json:"changes,omitempty"` // from the present one to the new one, as lines of a diff
	Launch  []byte   `json:"launch,omitempty"`  // see workload.Join
	// IsEdit is set if a running container can change from the old environment to the new one.
	IsEdit bool `json:"is_edit,omitempty"`
}

// PushedImage is an image, module or executable that an operator has pushed or loaded, and that a release names.
type PushedImage struct {
	Digest string   `json:"digest"` // sha256:HEX
	Cells  []string `json:"cells"`  // the live cells that have a complete copy
	// Workloads has the keys of the services that run the image now.
	Workloads []string `json:"workloads,omitempty"`
	// InRegistry is set if a move has taken the image from Docker, and a host can also pull it from its registry.
	InRegistry bool `json:"in_registry,omitempty"`
	// Copying is the progress of the second copy, while that is being made.
	Copying Fetch `json:"copying,omitzero"`
}
