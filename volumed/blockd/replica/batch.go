package replica

import (
	"encoding/binary"
	"errors"
	"slices"

	pb "go.etcd.io/raft/v3/raftpb"

	"colloid.net/volumed/blockd/store"
)

// An entry holds a batch: the writer and the sequence number, followed by operations. Each operation is a kind, an
// offset and a length, followed by the data, if it has any. All numbers are 64 bits, little-endian. The writer is 0 in a
// batch that comes from the leader itself. The operations of a mount may be compressed; see appendPacked.
const (
	batchHeaderSize     = 16
	operationHeaderSize = 24
)

// Kinds of operation.
const (
	opWrite = iota + 1
	opZero
	opGrow // to length bytes
	opMarkFormatted
	opScrub      // changes nothing; see Scrub
	opAddHistory // which ends at length bytes
)

// opAcknowledge has a replica ID and an index as its data. See recordAcknowledged.
const opAcknowledge = 16

type operation struct {
	kind           uint64
	offset, length int64
	data           []byte
}

var errMalformed = errors.New("malformed log entry")

func newBatch(writer, sequence uint64, operations []byte) []byte {
	return append(appendBatchHeader(nil, writer, sequence), operations...)
}

func appendBatchHeader(p []byte, writer, sequence uint64) []byte {
	p = binary.LittleEndian.AppendUint64(p, writer)
	return binary.LittleEndian.AppendUint64(p, sequence)
}

// writerOf returns the mount that wrote a batch, or 0 if the batch comes from the leader itself.
func writerOf(batch []byte) uint64 { return binary.LittleEndian.Uint64(batch) }

func sequenceOf(batch []byte) uint64 { return binary.LittleEndian.Uint64(batch[8:]) }

func (o operation) appendTo(p []byte) []byte {
	p = binary.LittleEndian.AppendUint64(p, o.kind)
	p = binary.LittleEndian.AppendUint64(p, uint64(o.offset))
	p = binary.LittleEndian.AppendUint64(p, uint64(o.length))
	return append(p, o.data...)
}

func (o operation) within(size int64) bool {
	return o.offset >= 0 && o.length >= 0 && o.offset <= size-o.length
}

// decodeOperations calls visit for each of the plain or packed operations, and stops at the first error.
func decodeOperations(p []byte, visit func(operation) error) error {
	if !isPacked(p) {
		return decodePlain(p, visit)
	}

	plain, err := unpack(nil, p)
	if err != nil {
		return err
	}
	return decodePlain(plain, visit)
}

// decodeUnapplied is like decodeOperations for an entry after the applied index. Each read of the device visits those entries, so
// they are unpacked only once.
func decodeUnapplied(s *store.Store, e *pb.Entry, visit func(operation) error) error {
	operations := operationsOf(e)
	if !isPacked(operations) {
		return decodePlain(operations, visit)
	}

	if plain := s.Unpacked(e.GetIndex()); plain != nil {
		return decodePlain(plain, visit)
	}

	plain, err := unpack(nil, operations)
	if err != nil {
		return err
	}

	s.KeepUnpacked(e.GetIndex(), plain)
	return decodePlain(plain, visit)
}

func decodePlain(p []byte, visit func(operation) error) error {
	for len(p) > 0 {
		if len(p) < operationHeaderSize {
			return errMalformed
		}

		o := operation{
			kind:   binary.LittleEndian.Uint64(p),
			offset: int64(binary.LittleEndian.Uint64(p[8:])),
			length: int64(binary.LittleEndian.Uint64(p[16:])),
		}

		p = p[operationHeaderSize:]
		hasData := o.kind == opWrite || o.kind == opAcknowledge
		if !o.within(store.SizeMax) || (hasData && o.length > int64(len(p))) {
			return errMalformed
		}
		if hasData {
			o.data = p[:o.length]
			p = p[o.length:]
		}
		if err := visit(o); err != nil {
			return err
		}
	}

	return nil
}

// applyBatch executes the operations of a normal entry on the store's image and state.
func applyBatch(s *store.Store, e *pb.Entry) error {
	if len(e.Data) == 0 {
		return nil // the first entry of a term
	}
	if len(e.Data) < batchHeaderSize {
		return errMalformed
	}

	// Device.Ready needs the last batch of a mount, to tell whether another mount has written since.
	if writer := writerOf(e.Data); writer != 0 {
		s.State.Writer = writer
		s.State.Sequence = sequenceOf(e.Data)
	}

	return decodeUnapplied(s, e, func(o operation) error {
		switch {
		case o.kind == opGrow:
			s.State.Size = max(s.State.Size, o.length)
		case o.kind == opAddHistory:
			if s.State.Size == 0 { // otherwise a mount may already be writing without an undo log
				s.State.HistoryEnd = o.length
			}
		case o.kind == opMarkFormatted:
			s.State.Formatted = true
		case o.kind == opAcknowledge:
			return applyAcknowledgement(&s.State, o.data)
		case o.kind == opScrub && o.within(s.State.End()):
			// applyScrub reads the range.
		case o.changesImage():
			return o.applyTo(s, s.State.End(), e.GetIndex())
		default:
			return errMalformed
		}

		return nil
	})
}

func (o operation) changesImage() bool { return o.kind == opWrite || o.kind == opZero }

// fits reports whether the operation covers whole sectors of a device with the given size.
func (o operation) fits(size int64) bool {
	return o.within(size) && store.IsAligned(o.offset, o.length)
}

// overwrites reports whether the operation replaces the sector at an offset.
func (o operation) overwrites(sector int64) bool {
	return o.changesImage() && sector >= o.offset && sector < o.offset+o.length
}

// applyTo executes an operation that changes the image, for the entry with the given index.
func (o operation) applyTo(s *store.Store, deviceSize int64, index uint64) error {
	switch {
	case !o.fits(deviceSize):
		return errMalformed
	case o.kind == opZero:
		return s.ZeroImage(o.offset, o.length, index)
	}
	return s.WriteImage(o.data, o.offset, index)
}

// overlay applies the part of the operation that falls within a reading.
func (o operation) overlay(reading *store.Reading) {
	start := max(reading.Offset, o.offset)
	end := min(reading.Offset+int64(len(reading.Data)), o.offset+o.length)
	if start >= end || !o.changesImage() {
		return
	}

	reading.Bad = slices.DeleteFunc(reading.Bad, o.overwrites)
	part := reading.Data[start-reading.Offset : end-reading.Offset]
	if o.kind == opZero {
		clear(part)
	} else {
		copy(part, o.data[start-o.offset:])
	}
}

// operationsOf returns the encoded operations of an entry of any type.
func operationsOf(e *pb.Entry) []byte {
	if !isBatch(e) {
		return nil
	}
	return e.Data[batchHeaderSize:]
}

// visitUnapplied calls visit for each operation in the log after the applied index, and stops at the first error.
func visitUnapplied(s *store.Store, visit func(operation) error) error {
	_, last := s.Bounds()
	for index := s.State.Index + 1; index <= last; index++ {
		e, err := s.Entry(index)
		if err != nil {
			return err
		}
		if err := decodeUnapplied(s, e, visit); err != nil {
			return err
		}
	}

	return nil
}

// hasRoom reports whether the leader may propose another entry.
func (r *Replica) hasRoom() bool {
	if r.isBacklogged() {
		return false
	}
	return r.unappliedBytes() < r.limits.window && r.store.Free() > 2*r.limits.margin
}

// unappliedBytes returns the log space that the entries after the applied index would take without compression. The unpacked bytes
// are what takes memory, and what the disks must write before the next commit.
func (r *Replica) unappliedBytes() int64 {
	bytes := r.store.BytesAfter(r.store.State.Index)
	for e := range r.store.UnappliedEntries() {
		if operations := operationsOf(e); isPacked(operations) {
			bytes += store.RecordSize(batchHeaderSize+int(unpackedLength(operations))) - store.RecordSize(len(e.Data))
		}
	}
	return bytes
}

func (r *Replica) proposeOwn(o operation) {
	r.run(func() error {
		if r.leading() && r.hasRoom() && o.within(store.SizeMax) {
			_ = r.raft.Propose(newBatch(0, 0, o.appendTo(nil))) // the caller repeats its request
		}
		return nil
	})
}

// Grow asks a leader to enlarge the device to size bytes. The caller repeats the call until Status shows the size.
func (r *Replica) Grow(size int64) { r.proposeOwn(operation{kind: opGrow, length: size}) }

// AddHistory asks the leader of a device that has never grown to set store.State.HistoryEnd. The caller repeats the call until Status
// shows that.
func (r *Replica) AddHistory(end int64) { r.proposeOwn(operation{kind: opAddHistory, length: end}) }

// MarkFormatted asks a leader to record that the device holds a file system. The caller has flushed that file system,
// and repeats the call until Status shows the mark.
func (r *Replica) MarkFormatted() { r.proposeOwn(operation{kind: opMarkFormatted}) }

func isBatch(e *pb.Entry) bool {
	return e.GetType() == pb.EntryNormal && len(e.Data) >= batchHeaderSize
}
