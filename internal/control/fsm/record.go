package fsm

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"colloid.net/internal/control/ledger"
	"colloid.net/internal/control/protocol"
	"colloid.net/internal/trust"
)

// record adds a command that took effect to the ledger. The text is hashed, so members of different versions must
// produce the same text for the same command.
func (s *State) record(c *Command) {
	add := func(e ledger.Entry, spec []byte) {
		e.Time = c.Time
		e.Epoch = s.Epoch
		e.Index = s.Index
		if len(spec) > 0 {
			e.Digest = sha256.Sum256(spec)
		}
		s.Ledger.Chains[ledger.Changes].Append(e)
	}
	if c.Genesis != nil {
		s.recordGenesis(c.Genesis, add)
	}

	for _, statement := range c.Statements {
		if !s.repeats(statement) {
			e := describe(statement)
			e.Actor, e.Key = s.signerName(statement), statement.Signer
			add(e, nil)
		}
		if statement.Subject == trust.SubjectRoster {
			s.recordRemovals(statement.Signer, add)
		}
	}

	if c.Request != nil {
		var request protocol.Request
		_ = json.Unmarshal(c.Request.Body, &request) // commit has decoded it
		for _, change := range request.Changes {
			e := ledger.Entry{Actor: c.Operator, Action: "apply", Subject: change.Key, Detail: c.Details[change.Key]}
			if c.Request.Seal != nil {
				e.Key = c.Request.Seal.Signer
			}
			if len(change.Value) == 0 {
				e.Action = "delete"
			}
			add(e, change.Value)
		}
	}

	for _, cell := range slices.Sorted(maps.Keys(c.Reports)) {
		s.Ledger.Observe(ledger.Entry{Time: c.Time, Epoch: s.Epoch, Index: s.Index}, c.Reports[cell])
	}
}

// recordGenesis records the start of a control plane, and each workload that differs from the ledger's last record of
// it: all of them after init, and those that have changed since the backup after a restore.
func (s *State) recordGenesis(g *Genesis, add func(ledger.Entry, []byte)) {
	start := ledger.Entry{Actor: g.Operator, Action: "init", Subject: "control plane"}
	var recorded map[string]Workload
	if g.Backup != nil {
		start.Action = "restore"
		start.Detail = fmt.Sprint("from a backup at index ", g.Backup.Index)
		recorded = g.Backup.Workloads
	}

	add(start, nil)
	for _, key := range slices.Sorted(maps.Keys(s.Workloads)) {
		spec := s.Workloads[key].Value
		if slices.Equal(spec, recorded[key].Value) {
			continue
		}

		detail := "applied outside this ledger"
		if len(spec) == 0 {
			detail = "deleted outside this ledger"
		}

		add(ledger.Entry{Actor: g.Operator, Action: "adopt", Subject: key, Detail: detail}, spec)
	}
}

// recordRemovals names the keys that a new roster lacks.
func (s *State) recordRemovals(root trust.Key, add func(ledger.Entry, []byte)) {
	removed := maps.Clone(s.Ledger.Roster)
	for _, statement := range s.Statements {
		delete(removed, statement.Subject)
	}

	for _, subject := range slices.Sorted(maps.Keys(removed)) {
		delete(s.Ledger.Roster, subject)
		name := strings.TrimPrefix(subject, trust.PrefixOperator)
		add(ledger.Entry{Actor: ledger.RootActor, Key: root, Action: "remove-key", Subject: name}, nil)
	}
}

// swap stores a value in a map, which may be nil, and returns the previous one.
func swap[V any](m *map[string]V, key string, value V) (previous V) {
	if *m == nil {
		*m = map[string]V{}
	}
	previous, (*m)[key] = (*m)[key], value
	return previous
}

// repeats reports whether a statement is a recorded one that was signed again for a new roster, and remembers it.
// The roster statement itself never counts as repeated.
func (s *State) repeats(statement *trust.Statement) bool {
	if strings.HasPrefix(statement.Subject, trust.PrefixOperator) {
		digest := trust.Digest(sha256.Sum256(statement.Value))
		return swap(&s.Ledger.Roster, statement.Subject, digest) == digest
	} else if statement.Subject == trust.SubjectRoster {
		return false
	}

	id := fmt.Sprintf("%s %v %.8x", statement.Subject, statement.Stamp, sha256.Sum256(statement.Value))
	epoch, seen := s.Ledger.Epochs[id]
	swap(&s.Ledger.Epochs, id, statement.Epoch)

	// A rotation of the root key is not signed for a roster, so its epoch does not advance.
	return seen && (epoch < statement.Epoch || statement.Subject == trust.SubjectRoot)
}

// signerName returns the name that the roster gives to the signer of a statement, or "" if it has none.
func (s *State) signerName(statement *trust.Statement) (name string) {
	if statement.NeedsRoot() {
		return ledger.RootActor
	}

	for _, entry := range s.Statements {
		var o trust.Operator
		if strings.HasPrefix(entry.Subject, trust.PrefixOperator) && json.Unmarshal(entry.Value, &o) == nil &&
			o.Key == statement.Signer {
			name = max(name, o.Name) // independent of the map's order
		}
	}

	return name
}

// describe returns the action, subject and detail of a statement.
func describe(s *trust.Statement) ledger.Entry {
	kind, name, _ := strings.Cut(s.Subject, ".")
	volume, _, isRemoval := strings.Cut(name, ".rm.") // the removal of a volume has the subject volume.NAME.rm.ID
	switch {
	case s.Subject == trust.SubjectRoot:
		return ledger.Entry{Action: "rotate-root", Detail: fmt.Sprintf("new key %x", s.Value)}
	case s.Subject == trust.SubjectRoster:
		return ledger.Entry{Action: "new-roster", Detail: fmt.Sprint("epoch ", s.Epoch)}
	case kind+"." == trust.PrefixOperator:
		var o trust.Operator
		_ = json.Unmarshal(s.Value, &o) // the root signed it
		rights := strings.Join(slices.Concat([]string{o.Role}, o.Prefixes, o.Grants()), " ")
		return ledger.Entry{Action: "certify", Subject: name, Detail: fmt.Sprintf("key %.20s, role %s", o.Key, rights)}
	case s.Subject == trust.SubjectFreeze && len(s.Value) == 0:
		return ledger.Entry{Action: "unfreeze"}
	case kind+"." == trust.PrefixRestore:
		return ledger.Entry{Action: "overwrite-volumes", Subject: name}
	case kind+"." == trust.PrefixRead:
		return ledger.Entry{Action: "read-backups", Subject: name}
	case kind+"." == trust.PrefixTransfer && len(s.Value) == 0:
		return ledger.Entry{Action: "end-transfer", Subject: name}
	case isRemoval:
		return ledger.Entry{Action: "remove-volume", Subject: volume}
	}

	return ledger.Entry{Action: kind, Subject: name} // freeze, admit, revoke or transfer
}
