package holder

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"time"
)

const (
	// SnapshotsMax limits the snapshots of one volume.
	SnapshotsMax = 250
	// ExtentSize is the unit in which a device takes disk space, and the most data in one message of a session, in bytes.
	ExtentSize = 256 << 10

	// CallMax limits the JSON of a Call, in bytes.
	CallMax = 4096
	// resultMax limits the JSON of a Result. That is enough for the Changes of the largest volume.
	resultMax = 256 << 20
)

// Snapshot describes a snapshot in a volume's undo log.
type Snapshot struct {
	ID     uint64
	Time   time.Time
	Reason string `json:",omitzero"` // a code of package volumepb
	// Label, Release and IsGood are the fields of a volumepb.Label.
	Label   string `json:",omitzero"`
	Release uint32 `json:",omitzero"`
	IsGood  bool   `json:",omitzero"`
	// Round is the instant for which a scheduled snapshot was taken, in Unix seconds, or 0.
	Round int64 `json:",omitzero"`
	// Until is the last time at which the volume is known to have equalled the snapshot.
	Until time.Time `json:",omitzero"`
	// Serial is its place in the Lineage.
	Serial uint64 `json:",omitzero"`
	// Bytes and Files describe the contents of the file system.
	Bytes, Files uint64
	// UnusedMount is only for Take. It is the ID of the mount if no file can have changed since that mount began, and otherwise 0.
	UnusedMount uint64 `json:",omitzero"`

	IsUntrusted   bool `json:",omitzero"` // it may have wrong data
	MayLackBlocks bool `json:",omitzero"` // reading it may fail

	// Only a Listing has the rest.
	IsProtected bool   `json:",omitzero"` // no other volume can take its space
	Frees       *int64 `json:",omitzero"` // about the bytes that deleting it would free; nil if that is unknown
}

// Listing describes the undo log of a volume.
type Listing struct {
	Snapshots []Snapshot // oldest first
	Lineage   *Lineage   // nil unless this host has mounted the volume
	// IsOwner is set if this host can change the volume. The other fields are known only then.
	IsOwner bool
	// IsIncomplete is set if a rollback or an import has begun and not finished.
	IsIncomplete bool
	// IsOutOfSpace is set if the disks are so full that syncing, unmounting or mounting the file system may never finish.
	IsOutOfSpace bool
	// AwaitsSpace is set if blockd does not let the file system be mounted for that reason.
	AwaitsSpace bool
	// IsStarved is set in place of IsOwner while the owner's calls fail with ErrStarved.
	IsStarved bool
	// Free is the space that the hosts have for new data and for undoing its arrival, in bytes.
	Free int64
	// FreeWithoutUndo is the limit that protected snapshots set for new data if the present data is discarded.
	FreeWithoutUndo int64
	// Collections counts the complete runs of the collector since blockd began to serve the mount, and Moved the bytes that the
	// collector has copied.
	Collections, Moved int64
}

// Lineage has the fields of a volumepb.Lineage.
type Lineage struct {
	Start, Last uint64
	Marks       []uint16
}

// Find returns the snapshot with an ID.
func (l Listing) Find(id uint64) (s Snapshot, exists bool) {
	i := slices.IndexFunc(l.Snapshots, func(s Snapshot) bool { return s.ID == id })
	if i < 0 {
		return Snapshot{}, false
	}
	return l.Snapshots[i], true
}

// Image describes a device at one instant.
type Image struct {
	Snapshot Snapshot // zero for the present data
	Size     int64    // in bytes
	Used     []Range  // in ascending order; the rest of the device has zeros
}

// Undo says what becomes of the data that a rollback or an import replaces.
type Undo struct {
	// Snapshot describes the snapshot to take of that data, except for its ID and time. It is nil if none is wanted.
	Snapshot *Snapshot `json:",omitzero"`
	// Discard does without the space for the old data. A rollback then deletes the snapshots after its target, and an import
	// that is interrupted cannot be rolled back.
	Discard bool `json:",omitzero"`
	// Result describes the snapshot that the caller is going to take of the new data. If the caller is interrupted, the next
	// mount takes it. It may be nil.
	Result *Snapshot `json:",omitzero"`
}

// Method names a method of Session.
type Method string

// Methods.
const (
	MethodList         Method = "list"
	MethodTake         Method = "take"
	MethodKeep         Method = "keep"
	MethodDelete       Method = "delete"
	MethodOpen         Method = "open"
	MethodRead         Method = "read"
	MethodShare        Method = "share"
	MethodChanges      Method = "changes"
	MethodVerify       Method = "verify"
	MethodWaive        Method = "waive"
	MethodRollBack     Method = "roll back"
	MethodReset        Method = "reset"
	MethodBeginImport  Method = "import"
	MethodWrite        Method = "write"
	MethodZero         Method = "zero"
	MethodCommit       Method = "commit"
	MethodAbandon      Method = "abandon"
	MethodRestart      Method = "restart lineage"
	MethodBeginSalvage Method = "salvage"
	MethodLost         Method = "lost"
	MethodEndSalvage   Method = "end salvage"
	MethodAdopt        Method = "adopt"
)

// Call is a message to blockd. Its fields are the arguments of a method of Session.
type Call struct {
	Method      Method
	Mount       uint64   `json:",omitzero"`
	ID, Base    uint64   `json:",omitzero"`
	Destination uint64   `json:",omitzero"`
	Size        int64    `json:",omitzero"`
	Range       Range    `json:",omitzero"`
	Snapshot    Snapshot `json:",omitzero"`
	Undo        Undo     `json:",omitzero"`
	// OmitsZeros lets a read answer with Result.IsZeros.
	OmitsZeros bool `json:",omitzero"`
}

// Result answers a Call.
type Result struct {
	Error    *Error   `json:",omitzero"`
	Listing  Listing  `json:",omitzero"`
	Snapshot Snapshot `json:",omitzero"`
	Size     int64    `json:",omitzero"`
	Ranges   []Range  `json:",omitzero"`
	Changes  Changes  `json:",omitzero"`
	// IsZeros takes the place of data that has only zeros. A restore reads all of a new volume, to compare it with the backup.
	IsZeros bool `json:",omitzero"`
}

// Code classifies an Error, for errors.Is.
type Code string

// Codes.
const (
	ErrNotOwner   Code = "the volume is not mounted on this host"
	ErrNotMounted Code = "the volume's file system is not mounted at the moment: see `colloid volumes`"
	ErrNoSnapshot Code = "no such snapshot"
	ErrUntrusted  Code = "the snapshot may have wrong data"
	ErrLostBlocks Code = "the snapshot has lost blocks to damaged sectors"
	ErrNoSpace    Code = "the volume's hosts have no free space"
	ErrStarved    Code = "the disk is too full for the writes that the volume has already accepted, so the volume can store no change"
	ErrBusy       Code = "a process on the host still uses the volume"
)

func (c Code) Error() string { return string(c) }

// Error is a failure that blockd or mountd has reported.
type Error struct {
	Text string
	Code Code `json:",omitzero"`
}

func (e *Error) Error() string { return e.Text }

// Is reports whether the error has a code.
func (e *Error) Is(target error) bool { return target == e.Code }

// ErrorOf returns an error in the form of a message.
func ErrorOf(err error) *Error {
	code, _ := errors.AsType[Code](err)
	return &Error{Text: Describe(err), Code: code}
}

// WriteMessage sends a Call or a Result: the lengths of its JSON and of its data, each in 32 bits and big-endian, and then both.
func WriteMessage(w io.Writer, message any, data []byte) error {
	text, err := json.Marshal(message)
	if err != nil {
		return fmt.Errorf("encode the message: %w", err)
	}

	lengths := binary.BigEndian.AppendUint32(nil, uint32(len(text)))
	lengths = binary.BigEndian.AppendUint32(lengths, uint32(len(data)))
	parts := net.Buffers{append(lengths, text...)}
	if len(data) > 0 {
		parts = append(parts, data)
	}

	_, err = parts.WriteTo(w)
	return err
}

// ReadMessage receives a message with at most textMax bytes of JSON. It returns the part of buffer that it has filled with the data.
func ReadMessage(r io.Reader, message any, textMax uint32, buffer []byte) (data []byte, err error) {
	var lengths struct{ Text, Data uint32 }
	if err := binary.Read(r, binary.BigEndian, &lengths); err != nil {
		return nil, err
	}
	if lengths.Text > textMax || int64(lengths.Data) > int64(len(buffer)) {
		return nil, errors.New("the message is too large")
	}

	text, err := io.ReadAll(io.LimitReader(r, int64(lengths.Text)))
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(text, message); err != nil {
		return nil, fmt.Errorf("decode the message: %w", err)
	}

	data = buffer[:lengths.Data]
	_, err = io.ReadFull(r, data)
	return data, err
}

// Session is a connection to blockd for the snapshots of one volume. It makes one call at a time; Close interrupts that call.
//
// List, Open and ReadAt work on any host with an intact replica, even without a majority. The other methods need the host
// that has mounted the volume, and wait for as long as the volume's writes do.
type Session struct {
	io.ReadWriteCloser
	// Mount is the Grant.Mount of a Detach. The methods that replace data fail once that mount has ended.
	Mount uint64

	unwatch func() bool // may be nil
}

// OpenSession asks the mountd with the given state directory for a session, which closes when ctx ends.
func OpenSession(ctx context.Context, mountd, group string) (*Session, error) {
	conn, err := Dial(mountd)
	if err != nil {
		return nil, fmt.Errorf("connect to mountd: %w", err)
	}
	defer conn.Close()

	_ = conn.SetReadDeadline(time.Now().Add(10 * time.Second)) // Access reports a closed socket
	socket, _, err := conn.Access(Request{Action: Connect, Group: group})
	if err != nil {
		return nil, err
	}

	return &Session{ReadWriteCloser: socket, unwatch: context.AfterFunc(ctx, func() { socket.Close() })}, nil
}

// Close ends the session.
func (s *Session) Close() error {
	if s.unwatch != nil {
		s.unwatch()
	}
	return s.ReadWriteCloser.Close()
}

func (s *Session) call(call Call) (Result, error) { return s.exchange(call, nil, nil) }

// exchange sends a call with data, and fills buffer with the data of the result.
func (s *Session) exchange(call Call, data, buffer []byte) (result Result, err error) {
	call.Mount = s.Mount
	if err := WriteMessage(s.ReadWriteCloser, call, data); err != nil {
		return Result{}, fmt.Errorf("send a request to blockd: %w", err)
	}

	received, err := ReadMessage(s.ReadWriteCloser, &result, resultMax, buffer)
	switch {
	case err != nil:
		// The cause is not wrapped, because io.EOF would pass for the end of the data.
		return Result{}, errors.New("blockd has not answered: " + err.Error())
	case result.Error != nil:
		return Result{}, result.Error
	case result.IsZeros:
		clear(buffer)
	case len(received) != len(buffer):
		return Result{}, errors.New("blockd has sent too little data")
	}
	return result, nil
}

// List returns the snapshots in this host's replica.
func (s *Session) List() (Listing, error) {
	result, err := s.call(Call{Method: MethodList})
	return result.Listing, err
}

// Take adds a snapshot of the device, which lacks the data that ext4 has not written yet. blockd chooses the ID and the time.
//
// It returns an existing snapshot instead if one precedes the same release or restore, or if the new one has neither a reason nor a
// label and nothing has been written since the newest.
func (s *Session) Take(snapshot Snapshot) (Snapshot, error) {
	result, err := s.call(Call{Method: MethodTake, Snapshot: snapshot})
	return result.Snapshot, err
}

// Keep marks two snapshots as needed by a backup destination, and no others. base need not exist.
func (s *Session) Keep(destination, id, base uint64) error {
	_, err := s.call(Call{Method: MethodKeep, Destination: destination, ID: id, Base: base})
	return err
}

// Delete deletes a snapshot. Its space is freed in the background.
func (s *Session) Delete(id uint64) error {
	_, err := s.call(Call{Method: MethodDelete, ID: id})
	return err
}

// Open selects the snapshot that ReadAt reads, which may be an untrusted one. The ID 0 selects the data as it is at this instant.
// That needs no disk space, but works only on the owner, and for one reader at a time.
func (s *Session) Open(id uint64) (Image, error) {
	result, err := s.call(Call{Method: MethodOpen, ID: id})
	return Image{Snapshot: result.Snapshot, Size: result.Size, Used: result.Ranges}, err
}

// ReadAt reads whole sectors of the opened image. Without one, it reads the device during an import. It fails with
// ErrLostBlocks if no replica has one of the sectors.
func (s *Session) ReadAt(p []byte, offset int64) (n int, err error) {
	for piece := range slices.Chunk(p, ExtentSize) {
		call := Call{Method: MethodRead, Range: Range{offset + int64(n), int64(len(piece))}, OmitsZeros: true}
		if _, err := s.exchange(call, nil, piece); err != nil {
			return n, err
		}
		n += len(piece)
	}
	return n, nil
}

// Share returns an ID under which one View can mount the opened image, with all that has been written to it. The ID is valid until
// the session opens another image or ends.
func (s *Session) Share() (id uint64, err error) {
	result, err := s.call(Call{Method: MethodShare})
	return result.Snapshot.ID, err
}

// Changes returns the blocks outside which two trusted snapshots are equal. The id 0 stands for the present
// data, which nothing may change meanwhile.
func (s *Session) Changes(base, id uint64) (Changes, error) {
	result, err := s.call(Call{Method: MethodChanges, Base: base, ID: id})
	return result.Changes, err
}

// Verify fails if RollBack is bound to. It reads all saved blocks that the rollback needs, while the volume stays in use, and
// returns their size in bytes. Unless undo.Discard is set, the rollback takes up to that much space.
func (s *Session) Verify(id uint64, undo Undo) (size int64, err error) {
	result, err := s.call(Call{Method: MethodVerify, ID: id, Undo: undo})
	return result.Size, err
}

// Waive follows a Verify that has failed with ErrLostBlocks. Rollbacks to the snapshot then fill those blocks with zeros.
func (s *Session) Waive(id uint64) error {
	_, err := s.call(Call{Method: MethodWaive, ID: id})
	return err
}

// RollBack gives a detached device the content of a snapshot. Once it has begun, any owner finishes it.
func (s *Session) RollBack(id uint64, undo Undo) error {
	_, err := s.call(Call{Method: MethodRollBack, ID: id, Undo: undo})
	return err
}

// Reset begins a rollback that discards the present data, and aborts the mount as a power cut would. The next mount finishes the
// rollback. Reset needs neither a detached device nor any disk space. For result, see Undo.
func (s *Session) Reset(id uint64, result *Snapshot) error {
	_, err := s.call(Call{Method: MethodReset, ID: id, Undo: Undo{Result: result}})
	return err
}

// BeginImport makes all later writes to a detached device provisional, and grows the device to at least size bytes. If the mount
// ends before Commit, the next owner rolls those writes back.
func (s *Session) BeginImport(size int64, undo Undo) error {
	_, err := s.call(Call{Method: MethodBeginImport, Size: size, Undo: undo})
	return err
}

// WriteAt writes whole sectors to the opened image, which is a private copy. Without one, it writes to a detached device during an import.
func (s *Session) WriteAt(p []byte, offset int64) (n int, err error) {
	for piece := range slices.Chunk(p, ExtentSize) {
		call := Call{Method: MethodWrite, Range: Range{Offset: offset + int64(n)}}
		if _, err := s.exchange(call, piece, nil); err != nil {
			return n, err
		}
		n += len(piece)
	}
	return n, nil
}

// Zero is like WriteAt with zeros. In an import, the range may reach beyond the end of the device.
func (s *Session) Zero(offset, length int64) error {
	_, err := s.call(Call{Method: MethodZero, Range: Range{offset, length}})
	return err
}

// Commit makes the writes since BeginImport final and durable.
func (s *Session) Commit(result *Snapshot) error {
	_, err := s.call(Call{Method: MethodCommit, Undo: Undo{Result: result}})
	return err
}

// Abandon rolls back the writes since BeginImport. The device must be detached.
func (s *Session) Abandon() error {
	_, err := s.call(Call{Method: MethodAbandon})
	return err
}

// RestartLineage records that the volume has been restored from a backup.
func (s *Session) RestartLineage() error {
	_, err := s.call(Call{Method: MethodRestart})
	return err
}

// BeginSalvage makes a detached device return the stored bytes of its lost sectors instead of errors, as a disk without checksums
// would. That applies to no view or snapshot. The caller must call EndSalvage before it lets a workload use the mount.
func (s *Session) BeginSalvage() error {
	_, err := s.call(Call{Method: MethodBeginSalvage})
	return err
}

// EndSalvage makes the reads of lost sectors fail again.
func (s *Session) EndSalvage() error {
	_, err := s.call(Call{Method: MethodEndSalvage})
	return err
}

// Lost returns the blocks of the present data in which lost sectors have been found.
func (s *Session) Lost() (Changes, error) {
	result, err := s.call(Call{Method: MethodLost})
	return result.Changes, err
}

// Adopt gives the stored bytes in a range of a detached device valid checksums.
func (s *Session) Adopt(r Range) error {
	_, err := s.call(Call{Method: MethodAdopt, Range: r})
	return err
}
