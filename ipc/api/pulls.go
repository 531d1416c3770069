package api

// CodeNotePull needs write access. It takes a PullOutcome and the key of a workload, and raises or clears AlarmImageNoUpdates.
const CodeNotePull Code = 0x47

// PullOutcome says whether a pull has reached the registry of a workload's image.
type PullOutcome byte

// The outcomes of a pull.
const (
	PullAnswered   PullOutcome = 0
	PullUnanswered PullOutcome = 1
)
