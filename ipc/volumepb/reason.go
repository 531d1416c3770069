package volumepb

// The codes in Header.Reason and Summary.Reason. They decide how long a snapshot is kept, and are part of its ID.
const (
	ReasonScheduled     = ""
	ReasonExit          = "exit" // automatic, after the exit of an instance
	ReasonManual        = "manual"
	ReasonBeforeRestore = "before restore"
	ReasonBeforeImport  = "before import"
)

// IsManual reports whether a snapshot was taken for an operator's command. An unknown code counts, so that the snapshots
// of a later version are kept.
func IsManual(reason string) bool { return reason != ReasonScheduled && reason != ReasonExit }

// IsUndo reports whether a snapshot holds the data that a restore or an import has replaced.
func IsUndo(reason string) bool { return reason == ReasonBeforeRestore || reason == ReasonBeforeImport }
