package store

import (
	"encoding/json"
	"fmt"
	"slices"
)

const (
	// CastingVote is the Raft ID of the third voter of a volume with two replicas. No replica has this ID.
	CastingVote uint64 = 1 << 63
	// TicketsMax limits each list of tickets, so that a checkpoint fits in its slot.
	TicketsMax = 3
)

// Ticket is the right to use the casting vote, which at most one replica ever wins. It names either that replica, or the
// witness that chooses it. A ticket that names neither means that the volume has no casting vote.
type Ticket struct {
	Index   uint64 `json:",omitzero"` // of its log entry
	Replica uint64 `json:",omitzero"`
	Witness uint64 `json:",omitzero"`
	Number  uint64 `json:",omitzero"` // the random name under which the witness keeps it
}

// Exists reports whether the ticket names a replica or a witness.
func (t Ticket) Exists() bool { return t.Replica != 0 || t.Witness != 0 }

// AppendTo returns a new list that ends with t, and has lost its oldest ticket if it would exceed TicketsMax.
func (t Ticket) AppendTo(list []Ticket) []Ticket {
	kept := list[max(0, len(list)-TicketsMax+1):]
	return append(slices.Clone(kept), t)
}

// SetTicket replaces the ticket, and remembers the old one if a witness has to retire it.
func (s *State) SetTicket(ticket Ticket) {
	if s.Ticket.Witness != 0 {
		s.Superseded = s.Ticket.AppendTo(s.Superseded)
	}

	s.Ticket = ticket
	s.Election = 0
}

// Notes is what one replica remembers about the casting vote. Unlike State, it is not replicated.
type Notes struct {
	// Won holds the tickets with which the replica may have committed writes that its peer lacks, oldest first.
	Won []Ticket `json:",omitempty"`
	// Diverged is set once the replica knows that it and its peer have different histories. Only Fork clears it.
	Diverged bool `json:",omitzero"`
}

// Notes returns the last notes that were set. The caller must not modify their list.
func (s *Store) Notes() Notes { return s.log.notes }

// SetNotes replaces the notes. They are durable after the next SyncLog.
func (s *Store) SetNotes(notes Notes) error {
	data, err := json.Marshal(notes)
	if err != nil {
		return fmt.Errorf("encode the notes: %w", err)
	}

	s.log.notes = notes
	return s.log.append(header{Kind: kindNotes}, data, nil)
}
