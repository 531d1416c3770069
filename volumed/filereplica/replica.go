// Package filereplica stores one cell's copy of a volume group as files. A snapshot volume keeps its data here, and both
// kinds of volume use it for backups of files. Its directory holds:
//
//	live/       one directory for each volume, on the owner only
//	snapshots/  headers, named by their hash
//	bookmarks/  headers that are kept apart from the history, named by their purpose
//	chunks/     the chunk store
//	tmp/        unfinished work, deleted at startup
//
// Three rules keep data safe across a crash at any point. A header is written only after its chunks are durable, and
// the newest header is the head. The live directory is never older than the head, and is snapshotted before it is
// replaced or removed. A snapshot that is not an ancestor of the head is a branch, which only an operator deletes.
package filereplica

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"colloid.net/internal/ratelog"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/filesnapshot"
)

const notesMax = 100

// Replica is one copy of a volume group. Head, History, Pin, Serve, Verify, Note and Temporary may be called from any
// goroutine; the other methods belong to one.
type Replica struct {
	Store *cas.Store
	// Bookmarks keeps snapshots for restores and backups.
	Bookmarks Bookmarks
	// Progress counts the bytes that were chunked, received, verified or unpacked.
	Progress atomic.Uint64
	// Protect makes Prune keep earlier heads, which a hostile owner could otherwise push out with new snapshots.
	Protect bool
	// HistoryHours is how far back Prune keeps hourly and daily snapshots.
	HistoryHours int
	// Committed is the snapshot that a failover would use. It is neither evicted nor deleted.
	Committed cas.Hash
	// Undeletable keeps a full disk and a peer's deletions from removing snapshots.
	Undeletable bool

	directory string
	scanner   *filesnapshot.Scanner
	live      volumepb.Live
	writer    uint64 // new for each process, so that a directory restored from a backup starts a branch
	staged    *filesnapshot.Unpacked
	leftovers []os.DirEntry
	held      *filesnapshot.Snapshot // see Hold

	mutex     sync.Mutex
	snapshots []*filesnapshot.Snapshot // newest first
	successor *filesnapshot.Snapshot   // the owner's head when this replica retired; only its header is here
	pins      map[cas.Hash]int
	pinned    map[cas.Hash]*filesnapshot.Snapshot // those of pins that only a bookmark has kept
	validity  map[cas.Hash]validity               // of the snapshots that this process has taken or confirmed
	notes     []*volumepb.Note
	deleted   tombstones // by an operator
	evicted   tombstones // for lack of space
}

// Open opens or creates a replica.
func Open(directory string) (_ *Replica, err error) {
	r := &Replica{directory: directory, writer: rand.Uint64(), pins: map[cas.Hash]int{}}
	r.pinned = map[cas.Hash]*filesnapshot.Snapshot{}
	r.validity = map[cas.Hash]validity{}

	// Host processes reach their volumes through this directory.
	if err := os.MkdirAll(directory, 0o711); err != nil {
		return nil, err
	}
	if err := os.Chmod(directory, 0o711); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(r.path("snapshots"), 0o700); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(r.path("tmp"), 0o700); err != nil {
		return nil, err
	}
	r.Store, err = cas.Open(r.path("chunks"))
	if err != nil {
		return nil, err
	}

	r.leftovers, _ = os.ReadDir(r.path("tmp"))
	r.scanner = filesnapshot.NewScanner(r.Store, r.path("live"), r.Temporary())
	r.scanner.Progress = r.advance
	var history volumepb.Reply
	if raw, err := os.ReadFile(r.path("notes")); err == nil && proto.Unmarshal(raw, &history) == nil {
		r.notes = history.Notes
	}
	if raw, err := disk.ReadRecord(r.path("live.state")); err != nil || proto.Unmarshal(raw, &r.live) != nil {
		r.Note("the live directory's metadata was corrupt and has been reset")
	}

	if raw, err := os.ReadFile(r.path("successor")); err == nil {
		r.successor, err = filesnapshot.ParseHeader(raw)
		if err != nil {
			slog.Warn("cannot read the header of the successor's snapshot", "directory", r.directory, "error", err)
		}
	}

	var deletedErr, evictedErr error
	r.deleted, deletedErr = disk.ReadRecord(r.path(fileDeleted))
	r.evicted, evictedErr = disk.ReadRecord(r.path(fileEvicted))
	if err := errors.Join(deletedErr, evictedErr); err != nil {
		slog.Warn("cannot read which snapshots were removed, so they may be copied back", "directory", r.directory, "error", err)
	}

	r.Bookmarks.load(r)
	return r, r.loadHeaders()
}

// Tidy deletes the temporary files that Open found. It may take a while, and may run beside the other methods.
func (r *Replica) Tidy() {
	for _, entry := range r.leftovers {
		discard(r.path("tmp", entry.Name()))
	}
}

func (r *Replica) loadHeaders() error {
	entries, err := os.ReadDir(r.path("snapshots"))
	for _, entry := range entries {
		if strings.Contains(entry.Name(), ".") {
			continue
		}

		path := r.path("snapshots", entry.Name())
		raw, err := os.ReadFile(path)
		if err != nil && !errors.Is(err, unix.EIO) {
			return err
		}

		if s, err := filesnapshot.ParseHeader(raw); err == nil && s.ID.String() == entry.Name() {
			r.snapshots = append(r.snapshots, s)
		} else {
			r.Note("the header of snapshot %.12s is corrupt", entry.Name())
		}
	}

	slices.SortFunc(r.snapshots, newestFirst)
	return err
}

func newestFirst(a, b *filesnapshot.Snapshot) int {
	return cmp.Or(cmp.Compare(b.Epoch, a.Epoch), cmp.Compare(b.Cell, a.Cell), cmp.Compare(b.Span().Last, a.Span().Last))
}

func discard(path string) {
	if err := disk.RemoveAll(path); err != nil {
		slog.Warn("cannot remove a temporary directory", "error", err)
	}
}

func (r *Replica) path(names ...string) string { return r.directory + "/" + filepath.Join(names...) }
func (r *Replica) advance(bytes int)           { r.Progress.Add(uint64(bytes)) }

// Temporary returns an unused path that is deleted after a restart.
func (r *Replica) Temporary() string { return r.path("tmp", strconv.FormatUint(rand.Uint64(), 16)) }

// Note adds an event to the history, unless it repeats the last one.
func (r *Replica) Note(format string, arguments ...any) {
	r.addNote(fmt.Sprintf(format, arguments...), dataComplete)
}

// NoteProblem is like Note, but makes the command fail that has caused the event.
func (r *Replica) NoteProblem(text string) { r.addNote(text, dataIncomplete) }

// NoteIncomplete is like NoteProblem for the attributes that an import or a restore has dropped.
func (r *Replica) NoteIncomplete(dropped string) { r.NoteProblem("dropped " + dropped) }

// NoteDropped records what restoring a snapshot has left out, if anything.
func (r *Replica) NoteDropped(s *filesnapshot.Snapshot) {
	// The restore has just read the same list of files.
	if lost, _ := s.Unrestorable(r.Store); lost != "" {
		r.NoteIncomplete(lost)
	}
}

// Values for the incomplete argument of addNote.
const (
	dataComplete   = false
	dataIncomplete = true
)

func (r *Replica) addNote(text string, incomplete bool) {
	text = strings.ToValidUTF8(text, "?")
	r.mutex.Lock()
	if n := len(r.notes); n > 0 && r.notes[n-1].Text == text && !incomplete {
		r.mutex.Unlock()
		return
	}

	r.notes = append(r.notes[max(0, len(r.notes)-notesMax+1):], &volumepb.Note{Time: time.Now().UnixNano(), Text: text, Incomplete: incomplete})
	raw, _ := proto.Marshal(&volumepb.Reply{Notes: r.notes})
	r.mutex.Unlock()
	slog.Info(text, "volume", filepath.Base(r.directory))
	if err := disk.WriteFile(r.path("notes"), raw); err != nil {
		ratelog.Warn("cannot save the events of a volume", "error", err)
	}
}

// Head returns the newest snapshot, or nil.
func (r *Replica) Head() *filesnapshot.Snapshot {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if len(r.snapshots) == 0 {
		return nil
	}
	return r.snapshots[0]
}

// validity has the fields Round and Until of a volumepb.Summary. It is not stored, so that an idle volume writes nothing. A restore
// that lacks it compares the times of the snapshots.
type validity struct{ round, until int64 }

// ConfirmHead records that the live directory equalled the head at an instant. round is zero outside the schedule.
func (r *Replica) ConfirmHead(instant, round time.Time) {
	r.mutex.Lock()
	defer r.mutex.Unlock()

	head := r.snapshots[0]
	v := r.validity[head.ID]
	v.until = instant.UnixNano()
	if !round.IsZero() && head.Time >= round.UnixNano() {
		v.round = round.Unix()
	}

	r.validity[head.ID] = v
	maps.DeleteFunc(r.validity, func(id cas.Hash, _ validity) bool { return r.find(id) == nil })
}

// Pin returns a snapshot and protects it from deletion until release is called.
func (r *Replica) Pin(id cas.Hash) (s *filesnapshot.Snapshot, release func(), err error) {
	r.mutex.Lock()
	defer r.mutex.Unlock()

	s = r.find(id)
	if s == nil {
		s = r.Bookmarks.find(id)
		if s == nil {
			return nil, nil, fmt.Errorf("%w: %.12s", ErrNoSnapshot, id)
		}
		r.pinned[id] = s
	}

	r.pins[id]++
	return s, func() {
		r.mutex.Lock()
		defer r.mutex.Unlock()
		r.pins[id]--
		if r.pins[id] == 0 {
			delete(r.pins, id)
			delete(r.pinned, id)
		}
	}, nil
}

// ErrNoSnapshot reports a snapshot that this replica does not have.
var ErrNoSnapshot = errors.New("no such snapshot")

func (r *Replica) find(id cas.Hash) *filesnapshot.Snapshot {
	for _, s := range r.snapshots {
		if s.ID == id {
			return s
		}
	}
	return nil
}

// add records a snapshot whose chunks are durable.
func (r *Replica) add(s *filesnapshot.Snapshot) error {
	if err := disk.WriteFile(r.path("snapshots", s.ID.String()), s.Raw); err != nil {
		os.Remove(r.path("snapshots", s.ID.String())) // its chunks may be collected now
		return err
	}

	r.mutex.Lock()
	defer r.mutex.Unlock()

	r.snapshots = append(r.snapshots, s)
	slices.SortStableFunc(r.snapshots, newestFirst)
	return nil
}

// extend makes h the child of the head.
func (r *Replica) extend(h *volumepb.Header) error {
	h.Epoch, h.Cell, h.Used = r.live.Epoch, r.live.Cell, h.Files > 0 || r.Head().Summary().GetUsed()
	span := &volumepb.Span{Writer: r.writer, Last: 1}
	if head := r.Head(); head != nil {
		winsTie := head.Epoch == h.Epoch && head.Cell > h.Cell
		if head.Epoch > h.Epoch || winsTie {
			h.Epoch, h.Cell = head.Epoch, head.Cell
		}

		span.Last = head.Span().Last + 1
		h.Lineage = slices.Clone(head.Lineage[max(0, len(head.Lineage)-filesnapshot.LineageMax+1):])
		if head.Span().Writer == r.writer {
			h.Lineage = h.Lineage[:len(h.Lineage)-1]
		}
	}

	h.Lineage = append(h.Lineage, span)
	raw, err := proto.Marshal(h)
	if err != nil {
		return fmt.Errorf("encode the snapshot's header: %w", err)
	}

	return r.add(&filesnapshot.Snapshot{Header: h, ID: cas.Sum(raw), Raw: raw})
}

// HasLive reports whether the live directory may exist.
func (r *Replica) HasLive() bool {
	_, err := os.Lstat(r.path("live"))
	return !errors.Is(err, fs.ErrNotExist)
}

// Token identifies the current live directory.
func (r *Replica) Token() uint64 { return r.live.Token }

func (r *Replica) saveLive(epoch, cell, token uint64) error {
	raw, _ := proto.Marshal(&volumepb.Live{Epoch: epoch, Cell: cell, Token: token})
	err := disk.WriteRecord(r.path("live.state"), raw)
	if err == nil {
		r.live.Epoch, r.live.Cell, r.live.Token, r.live.Sealed = epoch, cell, token, false
	}
	return err
}

// Seal records that the head was taken from the live directory, and that nothing writes to it until Own is called.
//
// Reading a sealed directory again could produce a different snapshot of the same data, which would then look like a
// branch: whether preallocated space counts as a hole depends on the page cache.
func (r *Replica) Seal() error {
	raw, _ := proto.Marshal(&volumepb.Live{Epoch: r.live.Epoch, Cell: r.live.Cell, Token: r.live.Token, Sealed: true})
	err := disk.WriteRecord(r.path("live.state"), raw)
	r.live.Sealed = err == nil
	return err
}

// Sealed reports whether Seal was called after the live directory was last in use.
func (r *Replica) Sealed() bool { return r.live.Sealed && r.Head() != nil }

// Own provides the live directory for an epoch, unpacking the head if necessary. Without any data it fails, unless
// create is set.
func (r *Replica) Own(ctx context.Context, epoch, cell uint64, create bool) error {
	if r.live.Epoch != epoch || r.live.Cell != cell || r.live.Sealed {
		if err := r.saveLive(epoch, cell, r.live.Token); err != nil {
			return err
		}
	}

	switch {
	case r.HasLive():
		return nil
	case r.Head() != nil:
		if err := r.Stage(ctx, r.Head()); err != nil {
			return err
		}
		return r.install(r.TakeStaged())
	case !create:
		return errors.New("this host has no copy of the data")
	}

	tree := r.Temporary()
	if err := filesnapshot.MakeRoot(tree); err != nil {
		return err
	}

	return r.install(tree)
}

// Claim records the newest snapshot again under the epoch passed to Own, so that it outranks all snapshots of earlier
// owners.
func (r *Replica) Claim() error {
	h := &volumepb.Header{Time: time.Now().UnixNano()}
	if head := r.Head(); head != nil {
		claimedInEpoch := head.Epoch == r.live.Epoch && head.Cell >= r.live.Cell
		if head.Epoch > r.live.Epoch || claimedInEpoch {
			return nil
		}
		h = &volumepb.Header{Time: head.Time, Bytes: head.Bytes, Files: head.Files, Manifest: head.Manifest}
	}

	return r.extend(h)
}

// Stage unpacks a snapshot beside the live directory, reusing the previously staged files.
func (r *Replica) Stage(ctx context.Context, s *filesnapshot.Snapshot) error {
	if r.Staged() == s.ID {
		return nil
	}

	path := r.Temporary()
	staged, err := s.Unpack(ctx, r.Store, path, r.staged, r.advance)
	r.Unstage()
	if err != nil {
		discard(path)
		return err
	}

	r.staged = staged
	return nil
}

// Staged returns the ID of the staged snapshot, or zero.
func (r *Replica) Staged() cas.Hash {
	if r.staged == nil {
		return cas.Hash{}
	}
	return r.staged.ID
}

// TakeStaged hands the staged tree over to the caller.
func (r *Replica) TakeStaged() (path string) {
	path, r.staged = r.staged.Path, nil
	return path
}

// Unstage deletes the staged tree, if there is one.
func (r *Replica) Unstage() {
	if r.staged != nil {
		discard(r.TakeStaged())
	}
}

// install atomically makes a durable tree the live directory.
func (r *Replica) install(tree string) error {
	defer discard(tree)

	if err := r.saveLive(r.live.Epoch, r.live.Cell, rand.Uint64()); err != nil {
		return err
	}

	r.writer = rand.Uint64()
	r.scanner.Forget()
	flags := uint(unix.RENAME_NOREPLACE)
	if r.HasLive() {
		flags = unix.RENAME_EXCHANGE
	}

	return disk.Rename(tree, r.path("live"), flags)
}

// Replace snapshots the unused live directory, swaps tree in, and snapshots that.
func (r *Replica) Replace(ctx context.Context, tree, undoReason string, label *volumepb.Label) error {
	if r.HasLive() {
		if _, err := r.Snapshot(ctx, nil, Purpose{Reason: undoReason}); err != nil {
			return err
		}
	}

	if err := r.install(tree); err != nil {
		return err
	}

	_, err := r.Snapshot(context.WithoutCancel(ctx), nil, Purpose{Reason: volumepb.ReasonAfterRestore, Label: label})
	return err
}

// Purpose is why a snapshot is taken. The zero value is the schedule.
type Purpose struct {
	Reason string
	Label  *volumepb.Label // may be nil
	Round  time.Time       // the instant for which a scheduled snapshot is taken, or zero
}

// Snapshot captures the live directory. It adds no automatic snapshot if nothing has changed.
func (r *Replica) Snapshot(ctx context.Context, freeze filesnapshot.Freezer, why Purpose) (*filesnapshot.Capture, error) {
	c, err := r.scanner.Take(ctx, freeze)
	if err != nil {
		return c, r.withShortage(ctx, r.path("live"), err)
	}
	if head := r.Head(); volumepb.IsAutomatic(why.Reason) && head != nil && bytes.Equal(head.Manifest, c.Manifest) {
		return c, nil
	}

	err = r.extend(&volumepb.Header{Time: c.Time.UnixNano(), Bytes: c.Bytes, Files: c.Files, Manifest: c.Manifest,
		Reason: why.Reason, Label: why.Label})
	if err != nil {
		r.scanner.Forget()
	}

	return c, err
}

// dropLive snapshots the unused live directory and removes it.
func (r *Replica) dropLive(ctx context.Context) error {
	if !r.HasLive() {
		return nil
	}

	if !r.Sealed() {
		if _, err := r.Snapshot(ctx, nil, Purpose{}); err != nil {
			return err
		}
	}

	r.scanner.Forget()
	trash := r.Temporary()
	if err := disk.Rename(r.path("live"), trash, 0); err != nil {
		return err
	}
	if err := disk.Sync(r.directory); err != nil {
		return err
	}

	discard(trash)
	return nil
}

// TakenFor returns the snapshot that the replica already has for a labelled purpose, or nil.
func (r *Replica) TakenFor(why Purpose) *volumepb.Summary {
	if why.Label == nil {
		return nil
	}

	for _, s := range r.History().Snapshots {
		if s.Reason == why.Reason && s.Label.GetId() == why.Label.Id && !s.Branch {
			return s
		}
	}
	return nil
}
