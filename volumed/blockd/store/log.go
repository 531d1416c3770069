package store

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"iter"
	"sync"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
)

// recordAlignment gives each record pages of its own, so that appending never rewrites a page that is already durable.
const recordAlignment = 4096

// Kinds of record.
const (
	kindVote       = iota + 1 // only the header matters
	kindData                  // a pb.EntryNormal
	kindMembership            // a pb.EntryConfChange
	kindSnapshot              // a Snapshot in JSON, which replaces all earlier entries
	kindNotes                 // Notes in JSON
)

// header starts each record. The log is only ever appended to: an entry replaces the entries at and after its index.
type header struct {
	Checksum uint32 // of the rest of the header and the data
	Length   uint32 // of the data
	Position int64  // counts all bytes ever appended, which tells a record from one of the previous lap
	// Session never decreases along the log. A crash can leave an intact record behind a torn one, and it must not
	// reappear once the torn one has been overwritten.
	Session uint32
	Kind    uint32
	Synced  int64 // the log was durable up to this position when the record was written

	Term, Vote, Commit uint64 // Raft's hard state
	Index, EntryTerm   uint64
}

// RecordHeaderSize is the log space that precedes the data of each record.
const RecordHeaderSize = 72

// RecordSize returns the log space that an entry with the given bytes of data occupies.
func RecordSize(length int) int64 {
	return (RecordHeaderSize + int64(length) + recordAlignment - 1) / recordAlignment * recordAlignment
}

// place locates an entry in the log.
type place struct {
	position int64
	length   int
	session  uint32
	kind     uint32
	term     uint64
	cached   *pb.Entry // set from when it is appended until it is applied
	unpacked []byte    // see KeepUnpacked
}

// ring is the log. Records between tail and head are needed for recovery. Older entries stay readable until they are
// overwritten, so that a follower that fell behind can usually catch up from the log.
type ring struct {
	file       *tolerantFile
	size       int64
	seed       uint32 // of the checksums; unknown to the workload, whose data must never pass for a record
	head, tail int64
	synced     int64 // the position up to which the log is known to be durable
	session    uint32
	blank      []byte // the data of all stubs

	term, vote, commit  uint64
	baseIndex, baseTerm uint64 // the entry before the first one
	entries             []place
	notes               Notes
}

func newRing(file *tolerantFile, c *checkpoint) ring {
	return ring{file: file, size: c.LogSize, seed: uint32(c.Replica), head: c.Position, tail: c.Position, synced: c.Position, session: c.Oldest,
		term: c.Term, vote: c.Vote, commit: c.State.Index, baseIndex: c.State.Index, baseTerm: c.State.Term, notes: c.Notes}
}

func (r *ring) lastIndex() uint64      { return r.baseIndex + uint64(len(r.entries)) }
func (r *ring) at(index uint64) *place { return &r.entries[index-r.baseIndex-1] }

// after returns the position and session of the first entry after index, or those of the next record.
func (r *ring) after(index uint64) (position int64, session uint32) {
	if index >= r.lastIndex() {
		return r.head, r.session
	}
	next := r.at(index + 1)
	return next.position, next.session
}

// changesMembers reports whether the log has a change of the members in the range of indexes (after, last].
func (r *ring) changesMembers(after, last uint64) bool {
	for index := max(after, r.baseIndex) + 1; index <= min(last, r.lastIndex()); index++ {
		if r.at(index).kind == kindMembership {
			return true
		}
	}
	return false
}

// transfer reads or writes a range that may wrap around the end of the file.
func (r *ring) transfer(operation func([]byte, int64) error, p []byte, position int64) error {
	offset := position % r.size
	first := min(int64(len(p)), r.size-offset)
	if err := operation(p[:first], offset); err != nil || first == int64(len(p)) {
		return err
	}
	return operation(p[first:], 0)
}

var errNoRecord = errors.New("no valid record")

func (r *ring) read(position int64) (h header, data []byte, err error) {
	var raw [RecordHeaderSize]byte
	if err := r.transfer(r.file.Read, raw[:], position); err != nil {
		return h, nil, err
	}
	if _, err := binary.Decode(raw[:], binary.LittleEndian, &h); err != nil {
		return h, nil, fmt.Errorf("decode the header of a log record: %w", err)
	}
	if h.Position != position || h.Kind == 0 || RecordSize(int(h.Length)) > r.size {
		return h, nil, errNoRecord
	}

	data = make([]byte, h.Length)
	if err := r.transfer(r.file.Read, data, position+RecordHeaderSize); err != nil {
		return h, nil, err
	}
	if crc32.Update(crc32.Update(r.seed, castagnoli, raw[4:]), castagnoli, data) != h.Checksum {
		return h, nil, errNoRecord
	}

	return h, data, nil
}

// replay reads the records up to the first that is missing or torn.
func (r *ring) replay(restore func(Snapshot)) error {
	for {
		unreadable := r.file.unreadable.Load()
		h, data, err := r.read(r.head)
		switch {
		case errors.Is(err, errNoRecord) && r.file.unreadable.Load() > unreadable:
			// Unlike a torn record, this one may have been acknowledged.
			return fmt.Errorf("%w: the disk cannot read a part of its log", ErrDamaged)
		case errors.Is(err, errNoRecord):
			return nil
		case err != nil:
			return fmt.Errorf("read log: %w", err)
		}

		if h.Session < r.session {
			return nil
		}

		r.session = h.Session
		r.synced = max(r.synced, h.Synced)

		// The checkpoint may have a newer vote than the first records.
		if h.Term > r.term || (h.Term == r.term && h.Vote != 0) {
			r.term = h.Term
			r.vote = h.Vote
		}

		r.commit = max(r.commit, h.Commit)
		if err := r.replayData(h.Kind, data, restore); err != nil {
			return fmt.Errorf("%w: %w", ErrDamaged, err)
		}
		if err := r.advance(&h, nil); err != nil {
			return err
		}
	}
}

// replayData takes over the data of a record that is not an entry.
func (r *ring) replayData(kind uint32, data []byte, restore func(Snapshot)) error {
	switch kind {
	case kindSnapshot:
		var snapshot Snapshot
		if err := json.Unmarshal(data, &snapshot); err != nil {
			return err
		}
		restore(snapshot)
	case kindNotes:
		r.notes = Notes{}
		return json.Unmarshal(data, &r.notes)
	}

	return nil
}

// checkEnd tells a torn end of the log from a damaged record in its middle. A power cut can only tear records that were
// not yet synced, so no record beyond the head may claim that the log was durable past it.
func (r *ring) checkEnd() error {
	// Flow control keeps the unsynced part below a sixteenth of the log. Reading all of it would delay every restart.
	end := min(r.head+r.size/8, r.tail+r.size)
	chunk := make([]byte, min(r.size/8, 256*recordAlignment))
	for start := r.head; start < end; start += int64(len(chunk)) {
		if err := r.transfer(r.file.Read, chunk, start); err != nil {
			return fmt.Errorf("read log: %w", err)
		}

		for offset := 0; offset < len(chunk); offset += recordAlignment {
			position := start + int64(offset)
			if int64(binary.LittleEndian.Uint64(chunk[offset+8:])) != position { // header.Position
				continue
			}
			if h, _, err := r.read(position); err == nil && h.Synced > r.head {
				return fmt.Errorf("%w: a record of its log that had been synced is unreadable", ErrDamaged)
			}
		}
	}

	return nil
}

// secure makes all records durable. Those that the previous process had not synced may be only in the page cache, but
// Raft takes everything that it finds at startup to be on disk. They are written again first, because after a failed sync
// Linux keeps the pages and no longer considers them dirty.
func (r *ring) secure() error {
	unsynced := make([]byte, r.head-r.synced)
	if err := r.transfer(r.file.Read, unsynced, r.synced); err != nil {
		return fmt.Errorf("read log: %w", err)
	}
	if err := r.transfer(r.file.Write, unsynced, r.synced); err != nil {
		return fmt.Errorf("write log: %w", err)
	}

	if err := syncFile(r.file); err != nil {
		return err
	}

	// Linux may have dropped such a page after replay had read it.
	for r.synced < r.head {
		h, _, err := r.read(r.synced)
		if err != nil {
			return fmt.Errorf("verify the end of the log: %w", err)
		}
		r.synced += RecordSize(int(h.Length))
	}

	return nil
}

// advance accounts for the record at the head.
func (r *ring) advance(h *header, cached *pb.Entry) error {
	r.head += RecordSize(int(h.Length))
	if h.Kind != kindData && h.Kind != kindMembership {
		return nil
	}
	if h.Index <= r.baseIndex || h.Index > r.lastIndex()+1 {
		return fmt.Errorf("%w: entry %d does not follow entry %d", ErrDamaged, h.Index, r.lastIndex())
	}

	r.entries = append(r.entries[:h.Index-r.baseIndex-1],
		place{position: h.Position, length: int(h.Length), session: h.Session, kind: h.Kind, term: h.EntryTerm, cached: cached})
	return nil
}

func (r *ring) forgetFirst() {
	r.baseIndex++
	r.baseTerm = r.entries[0].term
	r.entries = r.entries[1:]
}

// recordBuffers is shared by all logs, so that an idle one keeps no memory for its largest record.
var recordBuffers = sync.Pool{New: func() any { return new([]byte) }}

// append completes h and writes a record.
func (r *ring) append(h header, data []byte, cached *pb.Entry) error {
	size := RecordSize(len(data))
	if r.head+size-r.tail > r.size {
		return errors.New("write log: it is full")
	}

	for len(r.entries) > 0 && r.entries[0].position < r.head+size-r.size {
		r.forgetFirst()
	}

	h.Length = uint32(len(data))
	h.Position = r.head
	h.Session = r.session
	h.Synced = r.synced
	h.Term = r.term
	h.Vote = r.vote

	buffer := recordBuffers.Get().(*[]byte)
	defer recordBuffers.Put(buffer)

	record, err := binary.Append((*buffer)[:0], binary.LittleEndian, &h)
	if err != nil {
		return fmt.Errorf("encode the header of a log record: %w", err)
	}

	record = append(record, data...)
	binary.LittleEndian.PutUint32(record, crc32.Update(r.seed, castagnoli, record[4:]))
	*buffer = append(record, make([]byte, int(size)-len(record))...)
	if err := r.transfer(r.file.Write, *buffer, r.head); err != nil {
		return fmt.Errorf("write log: %w", err)
	}

	return r.advance(&h, cached)
}

// Snapshot is the data of a Raft snapshot. It holds no blocks: those are copied into the image, and made durable by a
// checkpoint, before Raft sees the snapshot.
type Snapshot struct {
	State      State
	MixedUntil uint64
}

func (s *Store) restore(snapshot Snapshot) {
	s.State = snapshot.State
	s.MixedUntil = snapshot.MixedUntil
	s.Copied = CopyProgress{}
	s.log.baseIndex = s.State.Index
	s.log.baseTerm = s.State.Term
	s.log.entries = nil
	s.log.commit = max(s.log.commit, s.State.Index)
}

// Append executes a pb.MsgStorageAppend. It reports whether it wrote anything that needs SyncLog.
func (s *Store) Append(m *pb.Message) (wrote bool, err error) {
	log := &s.log
	start := log.head
	oldCommit := log.commit
	voted := false
	if m.Term != nil {
		voted = m.GetTerm() != log.term || m.GetVote() != log.vote
		log.term = m.GetTerm()
		log.vote = m.GetVote()
		log.commit = m.GetCommit() // becomes durable with the next entry
	}

	if data := m.GetSnapshot().GetData(); data != nil {
		var snapshot Snapshot
		if err := json.Unmarshal(data, &snapshot); err != nil {
			return false, fmt.Errorf("decode the state of a copy: %w", err)
		}
		if err := log.append(header{Kind: kindSnapshot}, data, nil); err != nil {
			return false, err
		}
		s.restore(snapshot)
	}

	for _, e := range m.Entries {
		// If the later records are lost, the commit index must not cover entries that they would have replaced.
		h := header{Kind: kindData, Index: e.GetIndex(), EntryTerm: e.GetTerm(), Commit: min(log.commit, e.GetIndex())}
		if e.GetType() != pb.EntryNormal {
			h.Kind = kindMembership
		}
		if err := log.append(h, e.Data, e); err != nil {
			return false, err
		}
	}

	// A replica that forgot a committed change of the members could wait for ever for the vote of a former member, so this
	// commit index does not wait for the next entry.
	if log.changesMembers(oldCommit, log.commit) {
		return true, log.append(header{Kind: kindVote, Commit: log.commit}, nil, nil)
	}
	if voted && log.head == start {
		return true, log.append(header{Kind: kindVote}, nil, nil)
	}

	return log.head != start, nil
}

// Touch appends a record that changes nothing.
func (s *Store) Touch() error { return s.log.append(header{Kind: kindVote}, nil, nil) }

// Applied records that an entry has been applied.
func (s *Store) Applied(e *pb.Entry) {
	isNewTerm := e.GetTerm() != s.State.Term
	if isNewTerm && s.State.Ticket.Exists() && s.State.Election == 0 {
		s.State.Election = e.GetIndex()
	}

	s.State.Index = e.GetIndex()
	s.State.Term = e.GetTerm()
	s.log.at(e.GetIndex()).cached = nil
	s.log.at(e.GetIndex()).unpacked = nil
}

// KeepUnpacked keeps the decompressed data of an entry for as long as the entry itself is in memory.
func (s *Store) KeepUnpacked(index uint64, data []byte) {
	if p := s.log.at(index); p.cached != nil {
		p.unpacked = data
	}
}

// Unpacked returns what KeepUnpacked has kept for an entry within Bounds, or nil.
func (s *Store) Unpacked(index uint64) []byte { return s.log.at(index).unpacked }

// Free returns the bytes that can be appended before the next checkpoint.
func (s *Store) Free() int64 { return s.log.size - (s.log.head - s.log.tail) }

// Reclaimable returns the bytes that a checkpoint would add to Free.
func (s *Store) Reclaimable() int64 {
	position, _ := s.log.after(s.State.Index)
	return position - s.log.tail
}

// BytesAfter returns the log space from the entry after index to the end, or the size of the log if that entry is gone.
func (s *Store) BytesAfter(index uint64) int64 {
	if index < s.log.baseIndex {
		return s.log.size
	}
	position, _ := s.log.after(index)
	return s.log.head - position
}

// Bounds returns the indexes of the first and the last entry. If the log is empty, first is last+1.
func (s *Store) Bounds() (first, last uint64) { return s.log.baseIndex + 1, s.log.lastIndex() }

// Entry returns an entry within Bounds. The caller must not modify it.
func (s *Store) Entry(index uint64) (*pb.Entry, error) {
	p := s.log.at(index)
	if p.cached != nil {
		return p.cached, nil
	}
	return s.log.readEntry(p.position)
}

// UnappliedEntries yields the entries after State.Index. It requires an earlier LoadUnapplied.
func (s *Store) UnappliedEntries() iter.Seq[*pb.Entry] {
	return func(yield func(*pb.Entry) bool) {
		for index := s.State.Index + 1; index <= s.log.lastIndex(); index++ {
			if !yield(s.log.at(index).cached) {
				return
			}
		}
	}
}

// UnappliedChanges yields the entries after State.Index that change the members. It requires an earlier LoadUnapplied.
func (s *Store) UnappliedChanges() iter.Seq[*pb.Entry] {
	return func(yield func(*pb.Entry) bool) {
		for index := s.State.Index + 1; index <= s.log.lastIndex(); index++ {
			if p := s.log.at(index); p.kind == kindMembership && !yield(p.cached) {
				return
			}
		}
	}
}

// InitialState implements raft.Storage.
func (s *Store) InitialState() (*pb.HardState, *pb.ConfState, error) {
	hard := &pb.HardState{Term: new(s.log.term), Vote: new(s.log.vote), Commit: new(s.log.commit)}
	return hard, s.State.ConfState(), nil
}

// Entries implements raft.Storage. It measures entries by their log space, which the receiver has to find. It
// returns stubs for the applied ones; see IsStub.
func (s *Store) Entries(low, high, maxSize uint64) (entries []*pb.Entry, err error) {
	if low <= s.log.baseIndex {
		return nil, raft.ErrCompacted
	}
	if high > s.log.lastIndex()+1 {
		return nil, raft.ErrUnavailable
	}

	var total uint64
	for index := low; index < high; index++ {
		total += uint64(RecordSize(s.log.at(index).length))
		if total > maxSize && index > low {
			break
		}

		if index <= s.State.Index {
			entries = append(entries, s.Stub(index))
			continue
		}

		e, err := s.Entry(index)
		if err != nil {
			return nil, err
		}

		entries = append(entries, e)
	}

	return entries, nil
}

// Term implements raft.Storage.
func (s *Store) Term(index uint64) (uint64, error) {
	switch {
	case index < s.log.baseIndex:
		return 0, raft.ErrCompacted
	case index == s.log.baseIndex:
		return s.log.baseTerm, nil
	case index > s.log.lastIndex():
		return 0, raft.ErrUnavailable
	}

	return s.log.at(index).term, nil
}

// FirstIndex implements raft.Storage.
func (s *Store) FirstIndex() (uint64, error) { return s.log.baseIndex + 1, nil }

// LastIndex implements raft.Storage.
func (s *Store) LastIndex() (uint64, error) { return s.log.lastIndex(), nil }

// Snapshot implements raft.Storage. The result has no data; it only tells a follower to start copying.
func (s *Store) Snapshot() (*pb.Snapshot, error) {
	metadata := &pb.SnapshotMetadata{Index: new(s.State.Index), Term: new(s.State.Term), ConfState: s.State.ConfState()}
	return &pb.Snapshot{Metadata: metadata}, nil
}
