package volumepb

import "time"

// The codes in Header.Reason and Summary.Reason. They decide how long a snapshot is kept, and are part of its ID.
const (
	ReasonScheduled     = ""
	ReasonExit          = "exit" // automatic, after the exit of an instance
	ReasonManual        = "manual"
	ReasonBeforeRestore = "before restore"
	ReasonAfterRestore  = "after restore" // also after an import
	ReasonBeforeImport  = "before import"
	ReasonBeforeRepair  = "before repair"
	ReasonBeforeRelease = "before release"
	ReasonBeforeRun     = "before run" // of a one-off job with the image of the next release
)

// FixTimeout is how long a release waits for the snapshot of a synchronous volume.
const FixTimeout = 20 * time.Second

// RunWindow is how long before a release a one-off job with its image counts as a part of that release.
const RunWindow = time.Hour

// IsAutomatic reports whether a snapshot is taken only if the files have changed.
func IsAutomatic(reason string) bool {
	return reason == ReasonScheduled || reason == ReasonExit || reason == ReasonAfterRestore
}

// IsManual reports whether an operator has asked for a snapshot, so that a full disk does not evict it. An unknown code
// counts, so that the snapshots of a later version are kept.
func IsManual(reason string) bool { return !IsAutomatic(reason) && !PrecedesNewCode(reason) }

// PrecedesNewCode reports whether a snapshot has the data that a new version of a service is about to change.
func PrecedesNewCode(reason string) bool {
	return reason == ReasonBeforeRelease || reason == ReasonBeforeRun
}

// IsUndo reports whether a snapshot holds the data that a restore, an import or a repair has replaced.
func IsUndo(reason string) bool {
	return reason == ReasonBeforeRestore || reason == ReasonBeforeImport || reason == ReasonBeforeRepair
}
