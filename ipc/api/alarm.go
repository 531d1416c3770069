package api

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Severity is the urgency of an alarm.
type Severity string

// Severities.
const (
	Info     Severity = "info"     // advice, which is not sent to webhooks
	Warning  Severity = "warning"  // service continues, but with less margin than it should have
	Critical Severity = "critical" // service or data is lost, or will be unless an operator acts
)

// Rank orders severities: a more urgent one has a higher rank, and an unknown one has rank 0.
func (s Severity) Rank() int { return 1 + slices.Index([]Severity{Info, Warning, Critical}, s) }

// Alarm is a condition that an operator should know of. Programs select alarms by code, severity and subjects. Text and
// Hint are for people, and may change while the alarm lasts.
type Alarm struct {
	Code     AlarmCode `json:"code"`
	Severity Severity  `json:"severity"`
	Text     string    `json:"text"`
	Hint     string    `json:"hint,omitempty"`

	// The subjects. Together with the code, they identify the alarm.
	Cell     string `json:"cell,omitempty"`     // a cell ID
	Workload string `json:"workload,omitempty"` // a key, such as "spread.web"
	Volume   string `json:"volume,omitempty"`   // the name of a volume group
	Route    string `json:"route,omitempty"`    // an ingress host name, with or without a path
	Item     string `json:"item,omitempty"`     // any other subject, such as a daemon, a VIP or a backup destination

	// Affects has the keys of the workloads that depend on the subject.
	Affects []string `json:"affects,omitempty"`
	// ClusterWide marks an alarm that every cell derives from the replicated state. Any other alarm is observed by one
	// cell, which publishes it.
	ClusterWide bool `json:"cluster_wide,omitempty"`
	// Reporter is the ID of the cell that has published the alarm. It is empty for the answering cell's own alarms.
	Reporter string `json:"reporter,omitempty"`

	// Group has the same value in an alarm and in its consequences. It is empty for an alarm that stands alone.
	Group string `json:"group,omitempty"`
	// Consequence marks the members of a group other than its cause.
	Consequence bool `json:"consequence,omitempty"`
	// Host is the ID of the one cell on which the problem lies, if that is known. meshd uses it to find the cause.
	Host string `json:"-"`
}

// ID returns 16 hexadecimal digits that identify the alarm on every cell, whatever its text and severity.
func (a Alarm) ID() string {
	parts := []string{string(a.Code), a.Cell, a.Workload, a.Volume, a.Route, a.Item}
	digest := sha256.Sum256([]byte(strings.Join(parts, "\x00")))
	return hex.EncodeToString(digest[:8])
}

// Concerns reports whether the alarm is about the workload with this key, or about something that it depends on.
func (a Alarm) Concerns(key string) bool {
	return key != "" && (a.Workload == key || slices.Contains(a.Affects, key))
}

// ForCell returns the alarm with a cell ID as a subject.
func (a Alarm) ForCell(id fmt.Stringer) Alarm {
	a.Cell = id.String()
	return a
}

// ForWorkload returns the alarm with a workload's key as a subject.
func (a Alarm) ForWorkload(key string) Alarm {
	a.Workload = key
	return a
}

// ForRoute returns the alarm with an ingress route as a subject.
func (a Alarm) ForRoute(route string) Alarm {
	a.Route = route
	return a
}

// ForItem returns the alarm with a subject that is not a cell, workload, volume or route.
func (a Alarm) ForItem(item string) Alarm {
	a.Item = item
	return a
}

// Affecting returns the alarm with the keys of the workloads that depend on its subject.
func (a Alarm) Affecting(keys ...string) Alarm {
	a.Affects = keys
	return a
}

// Everywhere returns the alarm with ClusterWide set.
func (a Alarm) Everywhere() Alarm {
	a.ClusterWide = true
	return a
}

// MarkClusterWide sets ClusterWide in each of the alarms.
func MarkClusterWide(alarms []Alarm) {
	for i := range alarms {
		alarms[i].ClusterWide = true
	}
}

// Raise adds an alarm to the status.
func (s *Status) Raise(alarm Alarm) { s.Alarms = append(s.Alarms, alarm) }

// HasAlarm reports whether the status has an alarm with the code.
func (s *Status) HasAlarm(code AlarmCode) bool {
	return slices.ContainsFunc(s.Alarms, func(a Alarm) bool { return a.Code == code })
}

// AlarmCode names a kind of alarm, such as "cell-dead". Scripts and alert rules depend on it, so a stable code never changes.
type AlarmCode string

// IsStable reports whether later versions keep the code. The codes of Wasm, VIPs and the control plane can change before 1.0.
func (c AlarmCode) IsStable() bool {
	feature, _, _ := strings.Cut(string(c), "-")
	return !slices.Contains([]string{"wasm", "vip", "control"}, feature)
}

// New returns an alarm without subjects. text says what has happened and why, and begins in lower case like an error.
// hint gives the remedy in whole sentences, and is shown on a line of its own.
func (c AlarmCode) New(severity Severity, text, hint string) Alarm {
	return Alarm{Code: c, Severity: severity, Text: text, Hint: hint}
}

// Warning is like New with the severity Warning.
func (c AlarmCode) Warning(text, hint string) Alarm { return c.New(Warning, text, hint) }

// Critical is like New with the severity Critical.
func (c AlarmCode) Critical(text, hint string) Alarm { return c.New(Critical, text, hint) }

// AlarmKind documents a code. Meaning and Remedy are sentences in Markdown.
type AlarmKind struct {
	Code            AlarmCode
	Meaning, Remedy string
}

var alarmKinds = map[AlarmCode]AlarmKind{}

// defineAlarm adds a code to the catalogue from which docs/reference/alarms.md is generated.
func defineAlarm(code AlarmCode, meaning, remedy string) AlarmCode {
	if _, exists := alarmKinds[code]; exists {
		panic("api: the alarm code " + code + " is defined twice")
	}

	alarmKinds[code] = AlarmKind{code, meaning, remedy}
	return code
}

// AlarmKinds returns the catalogue, sorted by code. A cell with a newer version may report further codes.
func AlarmKinds() (kinds []AlarmKind) {
	for _, code := range slices.Sorted(maps.Keys(alarmKinds)) {
		kinds = append(kinds, alarmKinds[code])
	}
	return kinds
}
