package api

// Commands for the sender of edits; see workload.Edit.
const (
	CodeEditState Code = 0x45 // r  workload key -> EditState (JSON)
	CodeNoteEdits Code = 0x46 // w  EditNote (JSON) -> empty
)

// EditState tells the sender whether a workload can take an edit, and how far the last one has come.
type EditState struct {
	// Obstacle says why no edit may be sent now, as a clause such as "it is being updated". It is empty if one may.
	Obstacle string `json:"obstacle,omitempty"`
	// Yields is the argument for workload.Spec.Edited.
	Yields bool `json:"yields,omitempty"`
	// Dropped has the environment digests of the stored edits that have lost a race.
	Dropped [][32]byte `json:"dropped,omitempty"`

	// Files is the environment digest that is in effect.
	Files [32]byte `json:"files"`
	// Pending counts the containers on live hosts that are yet to get those files.
	Pending int `json:"pending,omitempty"`
	// NeedsRestart counts those that will not get them while they run, because an earlier version has started them.
	NeedsRestart int `json:"needs_restart,omitempty"`
}

// EditNote replaces a host's alarms about the edits of a workload that it cannot send. The sender must repeat it, because the
// cell forgets it after a while.
type EditNote struct {
	Key      string        `json:"key"`
	Problems []EditProblem `json:"problems,omitempty"`
}

// EditProblem is the content of one AlarmEditUnsent.
type EditProblem struct {
	Source string `json:"source"` // the path on the host
	Text   string `json:"text"`
	Hint   string `json:"hint"`
}
