package api

import (
	"slices"
	"time"
)

// CodeEvents needs read access. It takes a big-endian 64-bit sequence and returns the later events as a JSON list.
const CodeEvents Code = 0x2c

// Event is a change that the local cell observed. Without a Workload or a Cell, it concerns the whole cluster.
type Event struct {
	Sequence uint64    `json:"sequence"` // increases, also across restarts
	Time     time.Time `json:"time"`
	Workload string    `json:"workload,omitempty"` // name without the kind
	Cell     string    `json:"cell,omitempty"`
	Text     string    `json:"text"`
	// Signer names the operator, or the root key, if the event is a signed statement.
	Signer string `json:"signer,omitempty"`
	// Alarm is set if the event is the start of an alarm, a change of its severity or, with Cleared, its end.
	Alarm   *Alarm `json:"alarm,omitempty"`
	Cleared bool   `json:"cleared,omitempty"`
	// Hosted names the workloads that had instances on Cell, if the event is a change of that cell's state.
	Hosted []string `json:"hosted,omitempty"`
	// Outage is set if the event is the start or the end of an outage.
	Outage *Outage `json:"outage,omitempty"`
	// Unwatched is a period whose outages the cell does not know, because it was down or cut off.
	Unwatched *Period `json:"unwatched,omitempty"`
}

// Outage is a period in which a route had no ready instance, or its probe failed. Visitors may have waited instead of
// getting errors.
type Outage struct {
	Project string    `json:"project"` // or the name of a workload outside a project
	Route   string    `json:"route"`
	Start   time.Time `json:"start"`
	End     time.Time `json:"end,omitzero"` // absent while it lasts
	Cause   string    `json:"cause"`        // as observed at its start
}

// Outages returns the outages of a project that a cell's events describe, oldest first.
func Outages(events []Event, project string) (outages []Outage) {
	for _, e := range events {
		if e.Outage == nil || e.Outage.Project != project {
			continue
		}

		isSame := func(o Outage) bool { return o.Route == e.Outage.Route && o.Start.Equal(e.Outage.Start) }
		outages = append(slices.DeleteFunc(outages, isSame), *e.Outage)
	}

	slices.SortStableFunc(outages, func(a, b Outage) int { return a.Start.Compare(b.Start) })
	return outages
}
