package store

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	pb "go.etcd.io/raft/v3/raftpb"
)

// Loss describes the parts of a replica that Rescue has found missing. The image may have those writes all the same.
type Loss struct {
	// Checkpoint is set if there is none. The log cannot be read without it, so only the image is left.
	Checkpoint bool
	// Entries counts the entries that are missing between others. FirstEntry is the index of the first of them, or 0.
	Entries, FirstEntry uint64
	// End is set if the log may continue beyond its last readable entry.
	End bool
}

// String describes the loss, and is empty if none is known.
func (l Loss) String() string {
	var parts []string
	if l.Checkpoint {
		parts = append(parts, "the writes that only its log had")
	}
	if l.Entries > 0 {
		parts = append(parts, fmt.Sprintf("%d entries of its log", l.Entries))
	}
	if l.End {
		parts = append(parts, "the end of its log")
	}
	return strings.Join(parts, " and ")
}

// Rescue is like Inspect, but also accepts a damaged replica. Empty entries stand in for those that are missing. blank is
// used if no checkpoint is left. The caller may read from the result, or apply its log and call Fork.
func Rescue(files Files, blank Identity) (s *Store, loss Loss, err error) {
	c, err := readCheckpoint(files)
	if errors.Is(err, ErrDamaged) {
		loss.Checkpoint = true
		c = checkpoint{Identity: blank, State: State{Index: 1, Term: 1}, Term: 1}
	} else if err != nil {
		return nil, loss, err
	}

	s, err = load(files, c, func(s *Store) error {
		if loss.Checkpoint {
			return nil
		}
		return s.replayAcrossGaps(&loss)
	})
	return s, loss, err
}

// replayAcrossGaps reads every record that is left of the log.
func (s *Store) replayAcrossGaps(loss *Loss) error {
	log := &s.log
	for {
		err := log.replay(s.restore)
		if err != nil && !errors.Is(err, ErrDamaged) {
			return err
		}
		isBroken := err != nil

		later, err := log.laterRecords()
		if err != nil {
			return err
		}

		// The records after one that a power cut has torn were never acknowledged, and would not form a prefix of the writes.
		wasSynced := slices.ContainsFunc(later, func(h header) bool { return h.Synced > log.head })
		if !isBroken && !wasSynced {
			loss.End = s.endsEarly()
			return nil
		}

		next := slices.IndexFunc(later, func(h header) bool { return h.Kind != kindVote && h.Kind != kindNotes })
		if next < 0 || !log.skipTo(&later[next], loss) {
			loss.End = true
			return nil
		}
	}
}

// laterRecords returns the headers of the intact records beyond the head.
func (r *ring) laterRecords() (headers []header, err error) {
	for position := r.head + recordAlignment; position < r.tail+r.size; position += recordAlignment {
		h, _, err := r.read(position)
		if err != nil && !errors.Is(err, errNoRecord) {
			return nil, fmt.Errorf("read log: %w", err)
		}
		if err == nil && h.Session >= r.session {
			headers = append(headers, h)
		}
	}

	return headers, nil
}

// skipTo moves the head to a later record. It fails if the gap is too small for the entries that are missing: it then held
// a snapshot, without which the later entries have no state to build on.
func (r *ring) skipTo(next *header, loss *Loss) bool {
	room := uint64(next.Position-r.head) / recordAlignment
	if next.Index > r.lastIndex()+1+room {
		return false
	}

	for index := r.lastIndex() + 1; index < next.Index; index++ {
		r.entries = append(r.entries, place{position: r.head, session: r.session, kind: kindData, term: next.EntryTerm})
		r.drop(index, loss)
	}

	r.head = next.Position
	return true
}

// Drop replaces an entry of a store from Rescue with an empty one, and adds the entry to loss.
func (s *Store) Drop(index uint64, loss *Loss) { s.log.drop(index, loss) }

func (r *ring) drop(index uint64, loss *Loss) {
	p := r.at(index)
	p.cached = &pb.Entry{Index: new(index), Term: new(p.term)}

	if loss.Entries == 0 || index < loss.FirstEntry {
		loss.FirstEntry = index
	}
	loss.Entries++
}

// AdoptExtents makes the extents count as written that have checksums, although the table says otherwise. Only a missing entry or
// checkpoint knew of them.
func (s *Store) AdoptExtents() error {
	device := span{0, s.State.End()}
	for extent := s.nextWithChecksums(0); device.contains(extent * s.extents.size); extent = s.nextWithChecksums(extent + 1) {
		if s.extents.has(extent) {
			continue
		}

		part := s.extents.spanOf(extent).intersect(device)
		sums, err := s.image.readChecksums(part.offset, part.length)
		if err != nil {
			return fmt.Errorf("read checksums: %w", err)
		}
		if !IsZero(sums) {
			s.extents.mark(extent, max(1, s.State.Index))
		}
	}

	return nil
}

// holeSkipper is a File that knows where it was never written.
type holeSkipper interface {
	// SkipHoles returns the first offset, at or after the given one, that may hold other bytes than zeros, or -1.
	SkipHoles(offset int64) int64
}

// nextWithChecksums returns the first extent at or after from that may have checksums, or -1.
func (s *Store) nextWithChecksums(from int64) int64 {
	file, ok := s.files.Checksums.(holeSkipper)
	if !ok {
		return from
	}

	perExtent := ChecksumBytes(s.extents.size)
	offset := file.SkipHoles(from * perExtent)
	if offset < 0 {
		return -1
	}
	return offset / perExtent
}
