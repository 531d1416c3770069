// Package ledger is the control plane's hash-chained record of who changed what, and of what the hosts observed.
//
// A Ledger is part of the replicated state machine, so it reads no clock and holds no key. A member signs a Checkpoint
// when the ledger is read. docs/reference/signatures.md specifies the formats.
package ledger

import (
	"crypto/sha256"
	"maps"
	"slices"
	"strings"
	"unicode"

	"colloid.net/internal/audit"
	"colloid.net/internal/canonjson"
	"colloid.net/internal/trust"
)

// textMax bounds each text field of an entry, in bytes.
const textMax = 512

// Entry is one change or observation. It never holds a spec, which may contain credentials, but only its digest.
type Entry struct {
	Number uint64 `json:"number"` // from 1, without gaps
	Time   int64  `json:"time"`   // of the commit by the leader's clock, in Unix milliseconds
	Epoch  uint64 `json:"epoch"`  // of the control plane
	Index  uint64 `json:"index"`  // of the state after the commit

	Actor   string       `json:"actor"`        // an operator's name, "root" or a cell ID
	Key     trust.Key    `json:"key,omitzero"` // that signed the request
	Action  string       `json:"action"`       // a verb such as "apply"
	Subject string       `json:"subject,omitempty"`
	Digest  trust.Digest `json:"digest,omitzero"` // of the new value
	Detail  string       `json:"detail,omitempty"`

	Observed int64 `json:"observed,omitzero"` // by the host's clock, in Unix milliseconds
	Buffered bool  `json:"buffered,omitzero"` // the observation waited for the control plane

	Hash trust.Digest `json:"hash,omitzero"` // covers this entry and all earlier ones
}

// Link returns the entry's place in the chain.
func (e Entry) Link() audit.Link { return audit.Link{Entry: e.Number, Hash: e.Hash} }

// after returns e with the number and hash of the successor of previous.
func (e Entry) after(previous audit.Link) Entry {
	e.Number, e.Hash = previous.Entry+1, trust.Digest{}
	if text, err := canonjson.Marshal(e); err == nil {
		e.Hash = sha256.Sum256(slices.Concat([]byte("colloid v1 ledger entry\n"), previous.Hash[:], text))
	}
	return e
}

// Ledger is the chain of entries. The zero Ledger is empty, and its JSON form is complete. It is not safe for
// concurrent use.
type Ledger struct {
	Entries []Entry `json:"entries,omitempty"`
	// Sequences holds the number of each cell's last observation.
	Sequences map[trust.ID]uint64 `json:"sequences,omitempty"`
}

// Head returns the link of the last entry.
func (l *Ledger) Head() audit.Link {
	if len(l.Entries) == 0 {
		return audit.Link{}
	}
	return l.Entries[len(l.Entries)-1].Link()
}

// Append sets the number and hash of e and adds it. Text is truncated and made printable, so Append cannot fail.
func (l *Ledger) Append(e Entry) {
	for _, text := range []*string{&e.Actor, &e.Action, &e.Subject, &e.Detail} {
		*text = printable(*text)
	}
	e.Epoch, e.Index = min(e.Epoch, canonjson.IntegerMax), min(e.Index, canonjson.IntegerMax)
	e.Time, e.Observed = min(max(e.Time, 0), timeMax), min(max(e.Observed, 0), timeMax)
	l.Entries = append(l.Entries, e.after(l.Head()))
}

// timeMax is in the year 9999, the last that RFC 3339 can express.
const timeMax = 253400000000000

func printable(text string) string {
	return strings.Map(func(r rune) rune {
		if r == unicode.ReplacementChar || !unicode.IsPrint(r) {
			return '?'
		}
		return r
	}, text[:min(len(text), textMax)])
}

// Clone returns a copy that later changes do not affect. It shares the entries, so its cost does not grow with them.
func (l *Ledger) Clone() Ledger { return Ledger{slices.Clip(l.Entries), maps.Clone(l.Sequences)} }
