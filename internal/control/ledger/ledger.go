// Package ledger is the control plane's hash-chained record of who changed what, and of what the hosts observed.
//
// A Ledger is part of the replicated state machine, so it reads no clock and holds no key. A member signs a Checkpoint
// when the ledger is exported. docs/reference/signatures.md specifies the formats.
package ledger

import (
	"crypto/sha256"
	"strings"

	"colloid.net/internal/canonjson"
	"colloid.net/internal/trust"
)

const (
	// textMax bounds each text field of an entry, in bytes.
	textMax = 512
	// timeMax is in the year 9999, the last that RFC 3339 can express.
	timeMax = 253400000000000
)

// Link identifies an entry and, through its hash, all earlier ones. The zero Link precedes the first entry.
type Link struct {
	Number uint64       `json:"number"`
	Hash   trust.Digest `json:"hash,omitzero"`
}

// Entry is one change or observation. It never holds a spec, which may contain credentials, but only its digest.
type Entry struct {
	Link
	Time  int64  `json:"time"`  // of the commit by the leader's clock, in Unix milliseconds
	Epoch uint64 `json:"epoch"` // of the roster
	Index uint64 `json:"index"` // of the state after the commit

	Actor   string       `json:"actor"`        // an operator's name, RootActor or a cell ID
	Key     trust.Key    `json:"key,omitzero"` // that signed the change
	Action  string       `json:"action"`       // such as "apply"; for an observation, its kind
	Subject string       `json:"subject,omitempty"`
	Digest  trust.Digest `json:"digest,omitzero"` // of the new spec
	Detail  string       `json:"detail,omitempty"`

	Observed int64 `json:"observed,omitzero"` // by the host's clock, in Unix milliseconds
	Buffered bool  `json:"buffered,omitzero"` // the observation waited for the control plane
}

// RootActor stands for the root key. No operator can have this name.
const RootActor = "root key"

// message returns the bytes that are hashed or signed for a document.
func message(label string, document any) ([]byte, error) {
	text, err := canonjson.Marshal(document)
	return append([]byte("colloid v1 ledger "+label+"\n"), text...), err
}

// after returns the link that e has as the successor of previous.
func (e Entry) after(previous Link) Link {
	e.Link = Link{previous.Number + 1, previous.Hash}
	text, _ := message("entry", e) // Append and Verify ensure that it can be encoded
	return Link{e.Number, sha256.Sum256(text)}
}

// Chain is a sequence of entries. Entries are never modified, so a copy of a Chain is a snapshot for reading.
type Chain struct {
	Start   Link    `json:"start"` // precedes Entries
	Entries []Entry `json:"entries"`
}

// Head returns the link of the last entry.
func (c Chain) Head() Link { return c.Last(0).Start }

// Last returns the end of the chain, with at most n entries.
func (c Chain) Last(n int) Chain {
	if cut := len(c.Entries) - n; cut > 0 {
		return Chain{c.Entries[cut-1].Link, c.Entries[cut:]}
	}
	return c
}

// After returns the entries that follow a link, or all of them if the chain lacks it.
func (c Chain) After(link Link) []Entry {
	if i := link.Number - c.Start.Number - 1; i < uint64(len(c.Entries)) && c.Entries[i].Link == link {
		return c.Entries[i+1:]
	}
	return c.Entries
}

// Append links e to the chain. It clamps numbers and text to the format's limits, so it cannot fail.
func (c *Chain) Append(e Entry) {
	for _, text := range []*string{&e.Actor, &e.Action, &e.Subject, &e.Detail} {
		*text = Printable(*text)
	}
	e.Epoch, e.Index = min(e.Epoch, canonjson.IntegerMax), min(e.Index, canonjson.IntegerMax)
	e.Time, e.Observed = min(max(e.Time, 0), timeMax), min(max(e.Observed, 0), timeMax)
	e.Link = e.after(c.Head())
	c.Entries = append(c.Entries, e)
}

// Printable truncates text and reduces it to ASCII. Unicode tables could differ between the members' Go versions.
func Printable(text string) string {
	return strings.Map(func(r rune) rune {
		if r < ' ' || r > '~' {
			return '?'
		}
		return r
	}, text[:min(len(text), textMax)])
}

// Indexes of Chains. They are separate so that old observations can expire while every change stays verifiable.
const (
	Changes = iota
	Observations
)

// Chains holds the changes and the observations.
type Chains [2]Chain

// Names has the word for an entry of each chain.
var Names = [2]string{"change", "observation"}

// Ledger is the replicated state. The zero Ledger is empty.
type Ledger struct {
	Chains Chains `json:"chains"`
	// Sequences holds the Sequence of each cell's last observation.
	Sequences map[trust.ID]uint64 `json:"sequences,omitempty"`
	// Roster holds the digest of each certified roster entry, by subject.
	Roster map[string]trust.Digest `json:"roster,omitempty"`
	// Epochs holds the last epoch of each recorded statement, so that signing one again is not another change.
	Epochs map[string]uint64 `json:"epochs,omitempty"`
}

// Query selects the last entries of a chain. A Limit of 0 selects all.
type Query struct {
	Observations bool   `json:"observations"`
	Limit        uint16 `json:"limit"`
}

// Select answers a query. The result is not nil.
func (l *Ledger) Select(q Query) []Entry {
	chain := l.Chains[Changes]
	if q.Observations {
		chain = l.Chains[Observations]
	}
	if q.Limit > 0 {
		chain = chain.Last(int(q.Limit))
	}
	return append([]Entry{}, chain.Entries...)
}
