package filereplica

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/ratelog"
	"colloid.net/volumed/cas"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/filesnapshot"
)

// Names of the bookmarks of a restore.
const (
	BookmarkSource   = "source"   // the snapshot as it was fetched or received
	BookmarkPrepared = "prepared" // the same with the directories that the volume needs
)

const (
	bookmarkDirectory = "bookmarks"
	// Each backup destination has two bookmarks, whose names are one of these and its ID.
	basePrefix = "base-"
	nextPrefix = "next-"
	// bookmarksMax is enough for a restore and four destinations.
	bookmarksMax = 10
	// bookmarkLifetime outlasts the longest interval between two backups that are differences.
	bookmarkLifetime = day + time.Hour
)

// Bookmarks keeps snapshots, with their chunks, on one cell and outside its history: the source of a restore, which may be
// another volume's, and the states that a backup compares. Replica.Pin finds them. They are never the head, and losing one
// only makes a restore or a backup repeat work. Only WithContent may be called from any goroutine.
type Bookmarks struct {
	replica *Replica
	byName  map[string]bookmark // guarded by the replica's mutex, like received
	// received is the last snapshot from a backup. If that was a disk image, the backup calls it by another content.
	received struct{ id, content cas.Hash }
}

type bookmark struct {
	*filesnapshot.Snapshot
	set time.Time
}

func (b *Bookmarks) load(r *Replica) {
	b.replica = r
	b.byName = map[string]bookmark{}

	entries, _ := os.ReadDir(r.path(bookmarkDirectory)) // absent before the first one
	for _, entry := range entries {
		path := r.path(bookmarkDirectory, entry.Name())
		raw, _ := os.ReadFile(path)
		s, err := filesnapshot.ParseHeader(raw)
		info, statErr := entry.Info()
		if err != nil || statErr != nil || strings.Contains(entry.Name(), ".") {
			slog.Warn("dropping an incomplete or unreadable bookmark", "path", path, "error", errors.Join(err, statErr))
			os.Remove(path)
			continue
		}
		b.byName[entry.Name()] = bookmark{s, info.ModTime()}
	}
}

// find needs the replica's mutex.
func (b *Bookmarks) find(id cas.Hash) *filesnapshot.Snapshot {
	for _, mark := range b.byName {
		if mark.ID == id {
			return mark.Snapshot
		}
	}
	return nil
}

// WithContent returns the ID of a snapshot in the history or under a bookmark that has a content, or zero.
func (b *Bookmarks) WithContent(content cas.Hash) cas.Hash {
	if s := b.withContent(content); s != nil {
		return s.ID
	}
	return cas.Hash{}
}

func (b *Bookmarks) withContent(content cas.Hash) *filesnapshot.Snapshot {
	b.replica.mutex.Lock()
	defer b.replica.mutex.Unlock()

	for _, mark := range b.byName {
		if mark.Content() == content || (mark.ID == b.received.id && content == b.received.content) {
			return mark.Snapshot
		}
	}
	for _, s := range b.replica.snapshots {
		if s.Content() == content {
			return s
		}
	}
	return nil
}

// Set bookmarks a snapshot whose chunks are durable. It works without the file if the disk is full.
func (b *Bookmarks) Set(name string, s *filesnapshot.Snapshot) {
	old, exists := b.byName[name]
	if !exists && len(b.byName) >= bookmarksMax {
		oldest := slices.MinFunc(slices.Collect(maps.Values(b.byName)), func(x, y bookmark) int { return x.set.Compare(y.set) })
		b.drop(func(_ string, mark bookmark) bool { return mark == oldest })
	}

	now := time.Now()
	path := b.replica.path(bookmarkDirectory, name)
	if exists && old.ID == s.ID {
		if err := os.Chtimes(path, now, now); err != nil {
			ratelog.Warn("cannot renew a bookmark, so it may expire early after a restart", "error", err)
		}
	} else if err := b.write(path, s); err != nil {
		ratelog.Warn("cannot save a bookmark, so a restart will lose it", "error", err)
		os.Remove(path)
	}

	b.replica.mutex.Lock()
	defer b.replica.mutex.Unlock()
	b.byName[name] = bookmark{s, now}
}

func (b *Bookmarks) write(path string, s *filesnapshot.Snapshot) error {
	if err := os.MkdirAll(b.replica.path(bookmarkDirectory), 0o700); err != nil {
		return err
	}
	return disk.WriteFile(path, s.Raw)
}

// SetBackup keeps the snapshot that a destination is about to get, and the one with the content that it got last. It reports
// whether this cell has that one. Whichever of the two is the destination's last state next time, it is at hand.
func (b *Bookmarks) SetBackup(destination uint64, next *filesnapshot.Snapshot, content cas.Hash) (hasBase bool) {
	base := b.withContent(content)
	if base != nil {
		b.Set(fmt.Sprintf("%s%016x", basePrefix, destination), base)
	}

	b.Set(fmt.Sprintf("%s%016x", nextPrefix, destination), next)
	return base != nil
}

// Receive moves the chunks of a snapshot here from a store on the same file system, and makes it BookmarkSource.
// WithContent then finds it by the content that its backup names.
func (b *Bookmarks) Receive(s *filesnapshot.Snapshot, from *cas.Store, content cas.Hash) error {
	store := b.replica.Store
	if err := from.Each(func(h cas.Hash) error { return store.Take(from, h) }); err != nil {
		return err
	}
	if err := store.Flush(); err != nil {
		return err
	}

	b.Set(BookmarkSource, s)

	b.replica.mutex.Lock()
	defer b.replica.mutex.Unlock()
	b.received.id, b.received.content = s.ID, content
	return nil
}

// DropPrepared removes the bookmarks of a restore. The next pruning frees their chunks.
func (b *Bookmarks) DropPrepared() {
	b.drop(func(name string, _ bookmark) bool { return name == BookmarkSource || name == BookmarkPrepared })
}

// dropBases frees the states that backups have kept, and reports whether there were any.
func (b *Bookmarks) dropBases() bool {
	isOfBackup := func(name string, _ bookmark) bool { return name != BookmarkSource && name != BookmarkPrepared }
	if !b.drop(isOfBackup) {
		return false
	}

	if err := b.collect(); err != nil {
		ratelog.Warn("cannot free the space that backups have kept", "error", err)
		return false
	}
	return true
}

func (b *Bookmarks) expire() error {
	if !b.drop(func(_ string, mark bookmark) bool { return time.Since(mark.set).Abs() > bookmarkLifetime }) {
		return nil
	}
	return b.collect()
}

func (b *Bookmarks) collect() error {
	return b.replica.remove(func(*filesnapshot.Snapshot) bool { return false })
}

// drop reports whether it has removed any bookmark.
func (b *Bookmarks) drop(selected func(name string, mark bookmark) bool) (dropped bool) {
	for name, mark := range b.byName {
		if !selected(name, mark) {
			continue
		}

		dropped = true
		if err := os.Remove(b.replica.path(bookmarkDirectory, name)); err != nil && !errors.Is(err, os.ErrNotExist) {
			ratelog.Warn("cannot delete a bookmark", "error", err)
		}

		b.replica.mutex.Lock()
		delete(b.byName, name)
		b.replica.mutex.Unlock()
	}

	// A bookmark must not outlast its chunks.
	if dropped {
		if err := disk.Sync(b.replica.path(bookmarkDirectory)); err != nil {
			ratelog.Warn("cannot sync the deletion of a bookmark, so it may return without its chunks", "error", err)
		}
	}
	return dropped
}

// mark adds the chunks of the bookmarks, and of former ones that are still being read.
func (b *Bookmarks) mark(marks cas.Marks) {
	r := b.replica
	r.mutex.Lock()
	kept := maps.Clone(r.pinned)
	for _, mark := range b.byName {
		kept[mark.ID] = mark.Snapshot
	}
	r.mutex.Unlock()

	for _, s := range kept {
		// No repair looks at bookmarks, so a damaged one must not stop the collection of garbage.
		if err := r.chunks(s, func(h cas.Hash, _ []byte) error { marks.Add(h); return nil }); err != nil {
			ratelog.Warn("cannot read the list of files of a bookmark", "error", err)
		}
	}
}
