package store

import (
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
)

// Raft asks for entries synchronously, but needs only the index, term and size of those that it sends to a follower.
// Entries therefore returns a stub for an entry that is applied and so no longer in memory, and a LogReading replaces it.

// entryStub is the type of a stub. Raft defines no such type.
const entryStub pb.EntryType = -1

// IsStub reports whether an entry has to pass through a LogReading before it is used.
func IsStub(e *pb.Entry) bool { return e.GetType() == entryStub }

// Stub returns the stub of an applied entry within Bounds.
func (s *Store) Stub(index uint64) *pb.Entry {
	p := s.log.at(index)
	if len(s.log.blank) < p.length {
		s.log.blank = make([]byte, p.length)
	}
	return &pb.Entry{Index: new(index), Term: new(p.term), Type: entryStub.Enum(), Data: s.log.blank[:p.length]}
}

// LoadUnapplied brings the entries into memory that were found in the log and are not applied yet.
func (s *Store) LoadUnapplied() error {
	for index := s.State.Index + 1; index <= s.log.lastIndex(); index++ {
		e, err := s.Entry(index)
		if err != nil {
			return err
		}
		s.log.at(index).cached = e
	}

	return nil
}

// LogReading replaces stubs with their entries.
type LogReading struct {
	log       *ring
	health    *Health
	entries   []*pb.Entry
	positions []int64 // of the stubs, which come first
	err       error
	failed    uint64 // the index of the entry that err is about
}

// BeginLogRead prepares to read the stubs among consecutive entries. The caller calls Run and then Finish.
func (s *Store) BeginLogRead(entries []*pb.Entry) *LogReading {
	r := &LogReading{log: &s.log, health: &s.Health, entries: slices.Clone(entries)}
	if r.isOverwritten() {
		return r
	}

	for _, e := range entries {
		if IsStub(e) {
			r.positions = append(r.positions, s.log.at(e.GetIndex()).position)
		}
	}

	return r
}

func (r *LogReading) isOverwritten() bool {
	return len(r.entries) > 0 && r.entries[0].GetIndex() <= r.log.baseIndex
}

// Run reads from the disk. It may run concurrently with the store's methods.
func (r *LogReading) Run() {
	for i, position := range r.positions {
		e, err := r.log.readEntry(position)
		if err != nil {
			r.err = err
			r.failed = r.entries[i].GetIndex()
			return
		}
		r.entries[i] = e
	}
}

// Finish returns the entries, or raft.ErrCompacted if the log no longer has them.
func (r *LogReading) Finish() ([]*pb.Entry, error) {
	if r.isOverwritten() {
		return nil, raft.ErrCompacted
	}
	if !errors.Is(r.err, errNoRecord) {
		return r.entries, r.err
	}

	// The image has the writes of an applied entry, so a follower can copy that instead. The change of Health brings on a
	// checkpoint, after which no restart needs the record either.
	for r.log.baseIndex < r.failed {
		r.log.forgetFirst()
	}
	r.health.Errors++
	return nil, raft.ErrCompacted
}

func (r *ring) readEntry(position int64) (*pb.Entry, error) {
	h, data, err := r.read(position)
	if errors.Is(err, errNoRecord) {
		return nil, fmt.Errorf("%w: read the log at position %d: %w", ErrDamaged, position, err)
	} else if err != nil {
		return nil, fmt.Errorf("read log: %w", err)
	}

	e := &pb.Entry{Index: new(h.Index), Term: new(h.EntryTerm), Data: data}
	if h.Kind == kindMembership {
		e.Type = pb.EntryConfChange.Enum()
	}

	return e, nil
}
