package ledger

import (
	"crypto/ed25519"
	"encoding/binary"
	"errors"
	"fmt"

	"colloid.net/internal/trust"
)

const (
	// ReportMax is the number of observations in one report.
	ReportMax = 200
	// ObservationsMax is the number of observations that the ledger keeps. They take about 15 MB.
	ObservationsMax = 50_000
)

// Observation is a change that a host has seen.
type Observation struct {
	Sequence uint64 `json:"sequence"` // increases, with gaps
	Time     int64  `json:"time"`     // Unix milliseconds
	Kind     string `json:"kind"`
	Subject  string `json:"subject,omitempty"`
	Detail   string `json:"detail"`
	Buffered bool   `json:"buffered,omitzero"`
	Dropped  uint64 `json:"dropped,omitzero"` // observations before this one that overflowed the outbox
}

// Report carries a cell's observations, oldest first, signed with its identity.
type Report struct {
	Plane        trust.Digest  `json:"plane"`
	Observations []Observation `json:"observations"`
	Signer       trust.Key     `json:"signer"`
	Signature    []byte        `json:"signature,omitempty"`
}

// Cell returns the signer's cell ID.
func (r Report) Cell() trust.ID { return trust.ID(binary.BigEndian.Uint64(r.Signer[:])) }

// Sign sets Signer and Signature.
func (r *Report) Sign(key ed25519.PrivateKey) {
	r.Signer, r.Signature = trust.PublicKey(key), nil
	text, _ := message("report", r) // Verify returns the error
	r.Signature = ed25519.Sign(key, text)
}

// Verify checks that an admitted cell signed the report for the roster's control plane.
func (r Report) Verify(roster *trust.Store) error {
	signature, cell := r.Signature, r.Cell().String()
	r.Signature = nil
	switch text, err := message("report", r); {
	case err != nil || len(r.Observations) > ReportMax || len(text) > ReportMax*2*textMax:
		return errors.New("the report is malformed or too large")
	case !ed25519.Verify(r.Signer[:], text, signature):
		return errors.New("the report's signature is invalid")
	case r.Plane != roster.Control().Plane:
		return errors.New("the report is for another control plane")
	case !roster.Admits(r.Signer):
		return fmt.Errorf("cell %s is revoked or not admitted", cell)
	}

	return nil
}

// Observe appends the observations of a verified report, except for those that the ledger has seen. commit supplies
// the time, epoch and index.
func (l *Ledger) Observe(commit Entry, r Report) {
	if l.Sequences == nil {
		l.Sequences = map[trust.ID]uint64{}
	}

	chain := &l.Chains[Observations]
	for _, o := range r.Observations {
		if o.Sequence <= l.Sequences[r.Cell()] {
			continue
		}

		l.Sequences[r.Cell()] = o.Sequence
		e := commit
		e.Actor, e.Observed, e.Buffered = r.Cell().String(), o.Time, o.Buffered
		if o.Dropped > 0 {
			e.Action, e.Detail = "overflow", fmt.Sprintf("the outbox was full and dropped %d observations", o.Dropped)
			chain.Append(e)
		}

		e.Action, e.Subject, e.Detail = o.Kind, o.Subject, o.Detail
		chain.Append(e)
	}

	*chain = chain.Last(ObservationsMax)
}
