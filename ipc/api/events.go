package api

import "time"

// CodeEvents needs read access. It takes a big-endian 64-bit sequence and returns the later events as a JSON list.
const CodeEvents Code = 0x2c

// Event is a change that the local cell observed. At least one of Workload, Cell and Alarm is set.
type Event struct {
	Sequence uint64    `json:"sequence"` // increases, also across restarts
	Time     time.Time `json:"time"`
	Workload string    `json:"workload,omitempty"` // name without the kind
	Cell     string    `json:"cell,omitempty"`
	Text     string    `json:"text"`
	// Alarm is set if the event is the start of an alarm, a change of its severity or, with Cleared, its end.
	Alarm   *Alarm `json:"alarm,omitempty"`
	Cleared bool   `json:"cleared,omitempty"`
}
