// Package store keeps one replica of a block device on disk: a Raft log, an image of the device, and a checkpoint that
// says where in the log the image needs to be replayed from.
//
// The image obeys one invariant: each of its sectors holds the value that the sector had at some committed log index,
// at or after the applied one. Entries overwrite whole byte ranges, so replaying the log repairs an image that a power
// cut or an interrupted copy has left as a mixture of several points in time.
//
// Each sector has a checksum, which is computed from the data that is written and never from the image. Every read
// verifies it.
//
// The image is sparse. An extent gets all its disk space with its first write, and gives it back when it is zeroed whole.
//
// The package reaches the disk only through [Files] and is not safe for concurrent use, except where noted.
package store

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"

	pb "go.etcd.io/raft/v3/raftpb"
)

var (
	// ErrDamaged marks an error after which the replica may lack entries that it has acknowledged, or differ from the
	// others. It must not take part in Raft again; see Rescue.
	ErrDamaged = errors.New("the replica is damaged")
	// ErrSync marks a failed sync. The store must be opened again.
	ErrSync = errors.New("the disk has failed to store a write")
)

const (
	// SizeMax is the size of the largest device, in bytes. It bounds the memory for the table of extents.
	SizeMax = 4 << 40
	// MembersMax limits the members of a volume, including those that are joining or leaving.
	MembersMax = 12
)

// File is a file of unlimited length, in which bytes that were never written read as zeros. Its methods are called
// concurrently.
type File interface {
	Read(p []byte, offset int64) error
	Write(p []byte, offset int64) error
	Zero(offset, length int64) error
	// Sync makes all earlier changes durable.
	Sync() error
}

// Files are the files of one replica.
type Files struct {
	Log        File // a ring of records
	Image      File // the contents of the device
	Checksums  File // for each sector of the image, a CRC-32C
	Extents    File // for each extent of the image, the index of the last entry that changed it
	Checkpoint File // two slots with the same content, which are written in turn
	LogEnd     File // optional: a position that the log has reached; see markEnd

	// Probe returns nil if the disk, and not only a cache, can still read something. That tells a bad sector from an outage.
	// Without it, every read error counts as an outage.
	Probe func() error
	// PageSize is the unit in which Linux reads the files from the disk, in bytes. It is 16 or 64 KiB on some arm64 hosts. 0 means 4 KiB.
	PageSize int64
}

// Identity holds the properties of a replica that are chosen when it is created.
type Identity struct {
	Volume     uint64 // shared by the replicas of one volume
	Generation uint64 // increases when an operator recovers the volume from a single replica
	Replica    uint64 // the Raft ID: random, and never used for other files
	LogSize    int64  // bytes; a multiple of 4096
	ExtentSize int64  // bytes; the same on all replicas
}

// Member is a replica in the Raft configuration.
type Member struct {
	Replica uint64
	Cell    uint64
	Voter   bool
	// Acknowledged is a committed index that the replica has synced. Its log never ends before that index again, unless
	// its files are replaced by older ones.
	Acknowledged uint64
}

// State is the replicated state besides the image, as of one log index.
type State struct {
	Index, Term  uint64
	Members      []Member
	MembersIndex uint64 // the index of the last change to Members or Ticket
	Size         int64  // of the data, which starts at offset 0, in bytes
	Formatted    bool   // the device holds a file system, and must never be formatted again
	Writer       uint64 // the mount that wrote last
	Sequence     uint64 // the number of that mount's last batch

	// HistoryEnd is the end of the device if that continues above the data, with the history of an undo log. Otherwise it is 0.
	HistoryEnd int64 `json:",omitzero"`
	// Rescued is the last generation that may have begun with something else than a prefix of the writes, or 0.
	Rescued uint64 `json:",omitzero"`

	// Ticket is the last change to the casting vote.
	Ticket Ticket `json:",omitzero"`
	// Election is the index of the first entry with a later term than that of an existing Ticket, or 0.
	Election uint64 `json:",omitzero"`
	// Superseded holds the last tickets before Ticket that named a witness, oldest first.
	Superseded []Ticket `json:",omitempty"`
}

// CountVoters returns the number of replicas that vote, which excludes the casting vote.
func (s *State) CountVoters() (n int) {
	for _, m := range s.Members {
		if m.Voter {
			n++
		}
	}
	return n
}

// HasHistory reports whether the data must be read and written through an undo log.
func (s *State) HasHistory() bool { return s.HistoryEnd > 0 }

// End returns the size of the whole device in bytes.
func (s *State) End() int64 { return max(s.Size, s.HistoryEnd) }

// Validate checks a state that comes from a peer or from the disk.
func (s *State) Validate() error {
	if s.Size < 0 || s.End() > SizeMax || len(s.Members) > MembersMax {
		return fmt.Errorf("a device of %d bytes with %d members is out of range", s.End(), len(s.Members))
	}
	if len(s.Superseded) > TicketsMax {
		return fmt.Errorf("a list of %d tickets is too long", len(s.Superseded))
	}

	seen := map[uint64]bool{0: true, CastingVote: true}
	for _, m := range s.Members {
		if seen[m.Replica] {
			return fmt.Errorf("replica %x is not a valid member", m.Replica)
		}
		seen[m.Replica] = true
	}

	return nil
}

// ConfState returns the members in Raft's terms.
func (s *State) ConfState() *pb.ConfState {
	conf := &pb.ConfState{AutoLeave: new(false)}
	for _, m := range s.Members {
		if m.Voter {
			conf.Voters = append(conf.Voters, m.Replica)
		} else {
			conf.Learners = append(conf.Learners, m.Replica)
		}
	}
	if s.Ticket.Exists() {
		conf.Voters = append(conf.Voters, CastingVote)
	}

	return conf
}

// Clone returns a copy that shares no memory with s.
func (s *State) Clone() State {
	clone := *s
	clone.Members = slices.Clone(s.Members)
	clone.Superseded = slices.Clone(s.Superseded)
	return clone
}

// CopyProgress describes an unfinished copy from another replica: no sector of the extents before Cursor is older than
// the log index Index.
type CopyProgress struct {
	Cursor int64
	Index  uint64
}

// Health is what a replica remembers about wrong data on its disk.
type Health struct {
	// Errors counts the sectors and the words of the extent table that have failed verification.
	Errors int64
	// Suspect is set while the image may have bad sectors.
	Suspect bool
}

// checkpoint is the content of one slot of Files.Checkpoint.
type checkpoint struct {
	Number uint64 // the slot with the higher number is the newer one
	Identity
	State        State
	MixedUntil   uint64
	Copied       CopyProgress
	Health       Health
	Notes        Notes  `json:",omitzero"`
	Gaps         []byte // a bitmap of the regions that the extent table lacks
	Extents      int64  // the number of words in that table, if it had all regions
	ExtentsTotal uint64 // the sum of their indexes
	Term, Vote   uint64
	Position     int64  // the log position at which replay starts
	Oldest       uint32 // the session that wrote the record at Position
	Session      uint32 // counts the times that the store was opened
}

// SlotSize is the length of each of the two slots of Files.Checkpoint.
const SlotSize = 4096

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Store is an open replica. It implements raft.Storage.
type Store struct {
	// State is the result of the entries that have been applied to the image. The caller maintains it.
	State State
	// MixedUntil is the index up to which the log must be applied before the image shows a single point in time. The
	// caller raises it, and completes a checkpoint, before it copies extents from another replica.
	MixedUntil uint64
	// The caller maintains Copied and Health, and each checkpoint saves them.
	Copied CopyProgress
	Health Health

	files   Files
	image   sectorFile
	durable checkpoint
	log     ring
	extents extentTable
	view    *View // nil if none is open

	queue    []*task    // changes that have not reached the files, oldest first
	backlog  int64      // the cost of the queue
	due      int        // the tasks at the head of the queue that must not wait for more
	occupied int64      // the bytes of the allocated extents, without the changes in the queue
	readings []*Reading // those that have begun and not finished
}

// Create initializes empty files. The first replica of a volume passes a state with itself as the only member, at
// index 1 and term 1. The others pass the zero state.
func Create(files Files, identity Identity, state State) error {
	first := checkpoint{Identity: identity, State: state, Term: state.Term}
	return first.write(files.Checkpoint)
}

// Open reads the checkpoint and the log. The caller then applies the committed entries after State.Index.
//
// After a failed sync, Linux keeps the pages but no longer considers them dirty, so the files can show data that the disk
// lacks, and lose it at any time. No process can tell. Everything that was not known to be synced is therefore written
// again: the checkpoint and the log's tail here, the image by replay, and the extent table by the next checkpoint.
func Open(files Files) (*Store, error) {
	s, err := Inspect(files)
	if err != nil {
		return nil, err
	}

	// The newest slot may be only in the page cache. It must reach the disk before the other slot is overwritten.
	if err := s.durable.writeSlot(files.Checkpoint); err != nil {
		return nil, err
	}
	if err := s.log.secure(); err != nil {
		return nil, err
	}

	s.durable.Session++
	s.log.session = s.durable.Session
	return s, s.durable.write(files.Checkpoint)
}

// Inspect is like Open, but changes no file. The caller may only read from the result.
func Inspect(files Files) (*Store, error) {
	c, err := readCheckpoint(files)
	if err != nil {
		return nil, err
	}

	return load(files, c, func(s *Store) error {
		if err := s.log.replay(s.restore); err != nil {
			return err
		}
		if s.endsEarly() {
			return fmt.Errorf("%w: its log ends before records that had been synced", ErrDamaged)
		}
		return s.log.checkEnd()
	})
}

// load builds a store from a checkpoint, and from the records that readLog finds.
func load(files Files, c checkpoint, readLog func(*Store) error) (*Store, error) {
	s := &Store{State: c.State.Clone(), MixedUntil: c.MixedUntil, Copied: c.Copied, Health: c.Health, files: files, durable: c}
	s.image = sectorFile{data: files.tolerant(files.Image), checksums: files.tolerant(files.Checksums)}
	s.log = newRing(files.tolerant(files.Log), &c)
	if err := readLog(s); err != nil {
		return nil, err
	}
	if err := s.State.Validate(); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrDamaged, err)
	}

	s.extents = extentTable{size: c.ExtentSize, dirty: map[int64]bool{}}
	damaged, err := s.extents.load(files.tolerant(files.Extents), &c, max(s.State.Index, c.Copied.Index, 1))
	if damaged > 0 {
		s.Health.Errors += damaged
		s.Health.Suspect = true
	}

	s.occupied = s.Allocated()
	return s, err
}

// Identity returns the properties that the replica was created with.
func (s *Store) Identity() Identity { return s.durable.Identity }

// syncFile never leaves room for a retry: Linux reports a failed writeback once, and then drops the data.
func syncFile(file File) error {
	if err := file.Sync(); err != nil {
		return fmt.Errorf("%w: %w", ErrSync, err)
	}
	return nil
}

// SyncLog makes the records durable that were appended before the call. It may run concurrently with other methods.
func (s *Store) SyncLog() error { return syncFile(s.files.Log) }

// Head returns the position of the next record.
func (s *Store) Head() int64 { return s.log.head }

// Synced records that a SyncLog has succeeded which began when Head returned position.
func (s *Store) Synced(position int64) {
	s.log.synced = position
	s.markEnd(position)
}

// write fills both slots, the older one first. A power cut can then tear only one, and damage to one never brings back
// a checkpoint whose part of the log has been reused.
func (c *checkpoint) write(file File) error {
	if err := c.writeNextSlot(file); err != nil {
		return err
	}
	return c.writeNextSlot(file)
}

func (c *checkpoint) writeNextSlot(file File) error {
	c.Number++
	err := c.writeSlot(file)
	if err != nil {
		c.Number-- // the slot may be torn, so another attempt must leave the other one alone
	}
	return err
}

func (c *checkpoint) writeSlot(file File) error {
	text, err := json.Marshal(c)
	if err != nil {
		return fmt.Errorf("encode the checkpoint: %w", err)
	}

	slot := make([]byte, SlotSize)
	if copy(slot[8:], text) < len(text) {
		return errors.New("write checkpoint: the volume has too many members")
	}

	binary.LittleEndian.PutUint32(slot[4:], uint32(len(text)))
	binary.LittleEndian.PutUint32(slot, crc32.Checksum(slot[4:], castagnoli))
	if err := file.Write(slot, int64(c.Number%2)*SlotSize); err != nil {
		return fmt.Errorf("write checkpoint: %w", err)
	}

	return syncFile(file)
}

func readCheckpoint(files Files) (newest checkpoint, err error) {
	slots := make([]byte, 2*SlotSize)
	if err := files.tolerant(files.Checkpoint).Read(slots, 0); err != nil {
		return newest, fmt.Errorf("read checkpoint: %w", err)
	}

	for slot := range slices.Chunk(slots, SlotSize) {
		if c, ok := decodeCheckpoint(slot); ok && c.Number > newest.Number {
			newest = c
		}
	}

	if newest.Number == 0 {
		return newest, fmt.Errorf("%w: it has no valid checkpoint", ErrDamaged)
	}

	return newest, nil
}

func decodeCheckpoint(slot []byte) (c checkpoint, ok bool) {
	if len(slot) != SlotSize || binary.LittleEndian.Uint32(slot) != crc32.Checksum(slot[4:], castagnoli) {
		return c, false
	}
	length := binary.LittleEndian.Uint32(slot[4:])
	if length > SlotSize-8 || json.Unmarshal(slot[8:8+length], &c) != nil {
		return c, false
	}
	return c, c.LogSize > 0 && c.ExtentSize > 0
}

// Checkpoint is a checkpoint in progress. A store has at most one at a time.
type Checkpoint struct {
	files   Files
	content checkpoint
	pages   []tablePage
}

// BeginCheckpoint captures the applied state. The caller waits for the queued changes (see AfterWrites), runs the
// result and passes it to FinishCheckpoint.
func (s *Store) BeginCheckpoint() *Checkpoint {
	c := s.durable
	c.Copied = s.Copied
	c.Health = s.Health
	c.Gaps = s.extents.gaps()
	c.Extents = s.extents.count
	c.ExtentsTotal = s.extents.total
	c.State = s.State.Clone()
	c.MixedUntil = s.MixedUntil
	c.Term = s.log.term
	c.Vote = s.log.vote
	c.Notes = s.log.notes
	c.Position, c.Oldest = s.log.after(s.State.Index)
	return &Checkpoint{files: s.files, content: c, pages: s.extents.takeDirty()}
}

// Run syncs the image and then writes the checkpoint. It may run concurrently with the store's methods. It can be
// repeated after a write has found the disk full. After any other error, the store must be opened again.
func (c *Checkpoint) Run() error {
	// The image comes first, because replay does not create the checksums of an extent that the table shows as written.
	if err := errors.Join(syncFile(c.files.Image), syncFile(c.files.Checksums)); err != nil {
		return err
	}

	for _, page := range c.pages {
		if err := c.files.Extents.Write(page.data, page.offset); err != nil {
			return fmt.Errorf("write extent table: %w", err)
		}
	}

	if err := syncFile(c.files.Extents); err != nil {
		return err
	}

	return c.content.write(c.files.Checkpoint)
}

// FinishCheckpoint releases the log space that a completed checkpoint has made unnecessary.
func (s *Store) FinishCheckpoint(c *Checkpoint) {
	s.durable = c.content
	s.log.tail = c.content.Position
}

// SavedHealth returns the Health in the last completed checkpoint.
func (s *Store) SavedHealth() Health { return s.durable.Health }

// SavedMixedUntil returns the MixedUntil in the last completed checkpoint.
func (s *Store) SavedMixedUntil() uint64 { return s.durable.MixedUntil }

// Fork turns the replica into the only member of a new generation of its volume, with the applied state. The store
// must not be used afterwards.
func (s *Store) Fork(self Member, generation uint64) error {
	if err := s.Drain(); err != nil {
		return err
	}

	c := s.BeginCheckpoint()
	content := &c.content
	content.Generation = generation
	content.Replica = self.Replica
	content.Term++
	content.Vote = 0
	content.Copied = CopyProgress{}
	content.Position = s.log.head
	content.Oldest = s.log.session
	content.MixedUntil = 0
	content.Notes = Notes{}

	// A copy, or an entry that is now missing, may have marked extents beyond the end of the log. A later write must still
	// raise their indexes, or a snapshot would take them for unchanged.
	content.State.Index = max(content.State.Index, s.extents.newest()) + 1
	content.State.Term = content.Term
	content.State.Members = []Member{self}
	content.State.MembersIndex = content.State.Index
	content.State.Writer = 0
	content.State.SetTicket(Ticket{})
	if err := c.Run(); err != nil {
		return err
	}

	// The log may end at an unreadable page, which Open would take for a lost record.
	if err := s.log.transfer(s.log.file.Write, make([]byte, recordAlignment), s.log.head); err != nil {
		return fmt.Errorf("write log: %w", err)
	}
	return s.SyncLog()
}
