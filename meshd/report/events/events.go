// Package events keeps the recent changes that a cell has observed, for "colloid events".
//
// Events are derived from replicated keys, so they cost no traffic and every cell lists the whole cluster. A cell can
// miss a state that was overwritten before gossip delivered it. The driver saves the log, and passes it to New after a restart.
package events

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// Retained is the number of events in the log, besides the record of outages.
const Retained = 1000

// Entry is an event with the cluster in which it happened.
type Entry struct {
	api.Event
	Cluster uint64 `json:"cluster"`
}

// Log is the controller that records events.
type Log struct {
	controller.Base
	host     controller.Host
	entries  []Entry // oldest first
	lasting  []Entry // likewise, for the record of outages
	sequence uint64
	facts    map[string][]fact // by key
	members  map[wire.CellID]membership
	stale    bool // members may have changed

	sites   func() ([]Site, bool)
	outages outages
}

// fact is one observation derived from a key. It causes an event when it appears or its text changes.
type fact struct {
	subject string // distinguishes the facts of one key
	text    string
	gone    string // the event when the fact disappears, if any
	number  uint32 // tells two facts with the same text apart
}

type membership struct {
	state   schema.MemberState
	drained bool
}

// Saved is the log of an earlier run.
type Saved struct {
	Entries []Entry   // in order of sequence
	Until   time.Time // when that run was last known to be alive; zero if there was none
}

// New returns a log that continues a saved one. sites returns the routes whose outages are recorded, and whether this
// cell knows their state. It may be nil.
func New(host controller.Host, saved Saved, sites func() ([]Site, bool)) *Log {
	l := &Log{host: host, sites: sites, outages: outages{watched: saved.Until}}
	for _, entry := range saved.Entries {
		l.keep(entry)
		l.sequence = entry.Sequence
	}
	return l
}

// Since returns a copy of the entries whose sequence is above after, in order.
func (l *Log) Since(after uint64) (entries []Entry) {
	for _, list := range [][]Entry{l.lasting, l.entries} {
		first := len(list)
		for first > 0 && list[first-1].Sequence > after {
			first--
		}
		entries = append(entries, list[first:]...)
	}

	slices.SortFunc(entries, func(a, b Entry) int { return cmp.Compare(a.Sequence, b.Sequence) })
	return entries
}

// Registration describes the controller to the cell.
func (l *Log) Registration() controller.Registration {
	return controller.Registration{
		Controller: l,
		Families:   []schema.FamilyID{schema.FamilyWorkload, schema.FamilyEndpoint, schema.FamilyDeny, schema.FamilyRollout, schema.FamilyVolume},
		Commands:   map[api.Code]controller.Command{api.CodeEvents: l.list},
	}
}

// Reset implements controller.Controller.
func (l *Log) Reset() {
	l.facts = map[string][]fact{}
	l.members = map[wire.CellID]membership{}
	l.resumeOutages()
}

// KeyChanged implements controller.Controller. It records an event for each fact of the key that has disappeared,
// appeared or changed.
func (l *Log) KeyChanged(family schema.FamilyID, raw []byte) {
	key := string(raw)
	value, _ := l.host.Value(key)
	name, cell, facts := describe(family, key, value)
	for _, old := range l.facts[key] {
		if old.gone != "" && !slices.ContainsFunc(facts, func(f fact) bool { return f.subject == old.subject }) {
			l.add(name, cell, old.subject+old.gone)
		}
	}

	for _, f := range facts {
		if !slices.Contains(l.facts[key], f) {
			l.add(name, cell, f.subject+f.text)
		}
	}

	l.facts[key] = facts
	if len(facts) == 0 {
		delete(l.facts, key)
	}
}

// describe returns the workload and cell that a key is about, and what its value states.
func describe(family schema.FamilyID, key string, value []byte) (name string, cell wire.CellID, facts []fact) {
	switch family {
	case schema.FamilyWorkload:
		name = schema.WorkloadName(key)
		if spec, err := workload.Decode(value); err == nil {
			facts = []fact{{text: "applied " + version(spec.InstanceDigest()) + ": " + workload.Summary(spec), gone: "deleted"}}
			if spec.HasEdit() {
				facts = append(facts, fact{text: "edited its files: " + version(spec.EditID())})
			}
		}
	case schema.FamilyEndpoint:
		cell, name, _, _ = schema.SplitEndpoint(key)
		name = schema.WorkloadName(name)
		endpoint, _ := schema.ParseCellEndpoint(value)
		for _, i := range endpoint.Instances {
			if i.Exists() {
				facts = append(facts, instanceFact(i))
			}
		}
	case schema.FamilyDeny:
		cell, name, _ = schema.SplitDeny(key)
		if denial, err := schema.ParseCellDenial(value); err == nil && len(value) > 0 {
			facts = []fact{{text: "cannot run " + version(denial.Digest) + ": " + denial.Reason}}
		}
	case schema.FamilyVolume:
		return describePause(key, value)
	case schema.FamilyRollout:
		var field string
		name, field, _ = schema.SplitRollout(key)
		switch field {
		case schema.RolloutFailed:
			if failure, err := schema.ParseRolloutFailure(value); err == nil && len(value) > 0 {
				cell, facts = failure.Cell, []fact{{text: "rollout of " + version(failure.Digest) + " failed: " + failure.Reason}}
			}
		case schema.RolloutGood:
			if spec, err := workload.Decode(value); err == nil {
				facts = []fact{{text: "rollout of " + version(spec.InstanceDigest()) + " completed"}}
			}
		}
	}

	return name, cell, facts
}

// instanceFact describes an instance, which its version and slot identify.
func instanceFact(i schema.EndpointInstance) fact {
	f := fact{subject: version(i.Digest) + " ", text: i.State.String(), gone: "removed"}
	if i.Slot != 0 {
		f.subject += fmt.Sprintf("(replica %d) ", i.Slot)
	}

	hasExited := i.State == schema.EndpointExited
	switch {
	case hasExited && i.Reason == "":
		f.text += fmt.Sprintf(" with code %d", i.ExitCode)
	case hasExited:
		f.text = "ended" // the reason says how
	case i.Restarts > 0:
		f.text += fmt.Sprintf(" after restart %d", i.Restarts)
	}

	if i.Reason != "" {
		f.text += ": " + i.Reason
	}
	return f
}

func version(digest uint64) string { return fmt.Sprintf("version %08x", digest>>32) }

// ClusterChanged implements controller.Controller. The cell ticks often enough that no deadline is needed.
func (l *Log) ClusterChanged() { l.stale = true }

// Tick implements controller.Controller.
func (l *Log) Tick() {
	if l.stale {
		l.stale = false
		l.compareMembers()
	}
	l.checkSites()
}

// compareMembers records an event for each cell whose state or drain flag has changed. A state of 0 means that the cell
// has no status yet.
func (l *Log) compareMembers() {
	// A partition changes many cells at once, and most calls find no change. So the instances are searched at most once.
	var hosted map[wire.CellID][]string
	add := func(cell wire.CellID, text string) {
		if hosted == nil {
			hosted = l.workloadsByCell()
		}
		l.record(api.Event{Cell: cell.String(), Text: text, Hosted: hosted[cell]})
	}

	for m := range l.host.Members() {
		old := l.members[m.ID]
		isMarked := m.Drained || m.StandsIn
		l.members[m.ID] = membership{m.State, isMarked}
		if old.state == 0 && m.State == schema.Alive {
			add(m.ID, "joined")
		} else if old.state != m.State && m.State != 0 {
			add(m.ID, m.State.String())
		}

		if isMarked && !old.drained {
			add(m.ID, "drained")
		} else if old.drained && !isMarked {
			add(m.ID, "uncordoned")
		}
	}
}

// Sweep implements controller.Controller.
func (l *Log) Sweep() {
	l.pruneOutages()
	for id := range l.members {
		if _, known := l.host.Member(id); !known {
			delete(l.members, id)
		}
	}
}

// AlarmChanged records that an alarm was raised, has changed its severity or has cleared.
func (l *Log) AlarmChanged(alarm api.Alarm, cleared bool) {
	event := api.Event{Cell: cmp.Or(alarm.Reporter, alarm.Cell), Alarm: &alarm, Cleared: cleared}
	event.Text = fmt.Sprintf("%s alarm %s: %s", alarm.Severity, alarm.Code, alarm.Text)
	if cleared {
		event.Text = fmt.Sprintf("alarm %s cleared (was: %s)", alarm.Code, alarm.Text)
	}

	if alarm.Workload != "" {
		event.Workload = schema.WorkloadName(alarm.Workload)
	} else if len(alarm.Affects) > 0 && (alarm.Volume != "" || alarm.Route != "") { // a host belongs to no workload
		event.Workload = schema.WorkloadName(alarm.Affects[0])
	}

	l.record(event)
}

func (l *Log) add(name string, cell wire.CellID, text string) {
	event := api.Event{Workload: name, Text: text}
	if cell != 0 {
		event.Cell = cell.String()
	}
	l.record(event)
}

// workloadsByCell returns the sorted names of the workloads that have instances on each cell.
func (l *Log) workloadsByCell() map[wire.CellID][]string {
	hosted := map[wire.CellID][]string{}
	for key := range l.facts {
		if cell, workloadKey, _, ok := schema.SplitEndpoint(key); ok {
			hosted[cell] = append(hosted[cell], schema.WorkloadName(workloadKey))
		}
	}

	for cell, names := range hosted {
		slices.Sort(names)
		hosted[cell] = slices.Compact(names)
	}
	return hosted
}

// record adds an event, except while the cell loads state whose age it does not know.
func (l *Log) record(event api.Event) {
	if l.host.Self().Booting {
		return
	}

	now := l.host.Wall().UTC()

	// The clock keeps the numbers rising even if the saved log is lost.
	l.sequence = max(l.sequence+1, uint64(max(0, now.UnixMicro())))
	event.Sequence, event.Time = l.sequence, now

	l.keep(Entry{Event: event, Cluster: l.host.Self().Cluster})
}

func (l *Log) keep(entry Entry) {
	if entry.isLasting() {
		l.lasting = append(l.lasting, entry) // until Sweep prunes them
		return
	}
	l.entries = append(l.entries[max(0, len(l.entries)+1-Retained):], entry)
}

// list replies with the current cluster's events after the sequence number in the payload.
func (l *Log) list(payload []byte, reply func(controller.Response)) {
	if len(payload) != 8 {
		reply(controller.Failure(api.ErrorInvalid, "events: malformed request"))
		return
	}

	l.Tick()
	events := []api.Event{}
	for _, entry := range l.Since(binary.BigEndian.Uint64(payload)) {
		if entry.Cluster == l.host.Self().Cluster {
			events = append(events, entry.Event)
		}
	}

	reply(controller.JSON(events))
}
