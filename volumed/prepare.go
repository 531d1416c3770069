package volumed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"colloid.net/internal/diskbudget"
	"colloid.net/internal/workload"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/replica"
	"colloid.net/volumed/snapshot"
)

// A project is restored in two steps, so that whatever can fail does so while it still runs. OPERATION_PREPARE brings the
// source to the volume's owner as a bookmark, and changes neither the data nor the history. OPERATION_RESTORE applies it.

// directoriesMax bounds the work of matching the names in a request.
const directoriesMax = 1024

// prepare answers OPERATION_PREPARE. check verifies the snapshot and the room for it. The caller may change the replica.
func (d *Daemon) prepare(ctx context.Context, r *replica.Replica, q *volumepb.Request, result *volumepb.Reply,
	check func(context.Context, *snapshot.Snapshot) error) error {
	source, err := d.fetchSource(ctx, r, q)
	if disk.IsFull(err) {
		return errors.New("nothing was changed, because the host's disk has too little free space for the snapshot" + spaceRemedy)
	}
	if err != nil {
		return err
	}

	result.Found = true
	r.Bookmarks.Set(replica.BookmarkSource, source)
	if !q.SkipChecks {
		err = check(ctx, source)
	}

	if errors.Is(err, cas.ErrMissing) {
		result.Found = false // a backup can provide the chunks again
	}
	if err != nil && !errors.Is(err, errNotOwner) {
		r.Bookmarks.DropPrepared()
	}

	result.Result = source.Summary()
	return err
}

// fetchSource returns the snapshot that a request names, from a peer if this cell lacks it.
func (d *Daemon) fetchSource(ctx context.Context, r *replica.Replica, q *volumepb.Request) (s *snapshot.Snapshot, err error) {
	id := cas.HashOf(q.Snapshot)
	if len(q.Snapshot) == 0 {
		id = r.Bookmarks.WithContent(cas.HashOf(q.Content))
	}

	s, release, err := r.Pin(id)
	if err == nil {
		release() // only the caller removes snapshots
		return s, nil
	}
	if q.Cell == 0 {
		return nil, err
	}

	from := replica.Peer{Group: cmp.Or(q.Source, q.Group), Cell: q.Cell}
	err = r.WithRoom(func() error {
		return d.withPeer(ctx, from, func(peer replica.Peer) (err error) {
			s, err = r.Fetch(peer, id)
			return err
		})
	})
	return s, err
}

// arrangeSnapshot gives a snapshot the directories that a request of OPERATION_RESTORE asks for.
func arrangeSnapshot(ctx context.Context, r *replica.Replica, s *snapshot.Snapshot, q *volumepb.Request) (*snapshot.Snapshot, error) {
	if q.Project == "" && len(q.Directories) == 0 {
		return s, nil
	}

	present, err := s.Volumes(r.Store)
	if err != nil {
		return nil, err
	}

	renamed, lacking, err := planDirectories(present, q)
	if err != nil {
		return nil, err
	}
	if len(renamed)+len(lacking) == 0 {
		return s, nil
	}

	arranged, err := s.Rearrange(ctx, r.Store, renamed, lacking)
	if err == nil {
		r.Bookmarks.Set(replica.BookmarkPrepared, arranged)
	}
	return arranged, err
}

// arrangeTree is like arrangeSnapshot for the files below root.
func arrangeTree(root string, q *volumepb.Request) error {
	if q.Project == "" && len(q.Directories) == 0 {
		return nil
	}

	present, err := volumesIn(root)
	if err != nil {
		return err
	}

	renamed, lacking, err := planDirectories(present, q)
	if err != nil {
		return err
	}
	if err := renameDirectories(root, renamed); err != nil {
		return err
	}
	return snapshot.AddVolumes(root, lacking)
}

// planDirectories returns the directories that a request of OPERATION_RESTORE renames, and those that it adds.
func planDirectories(present []string, q *volumepb.Request) (renamed map[string]string, added []string, err error) {
	renamed, lacking, err := matchDirectories(present, q.Directories, q.Project)
	if err != nil || q.Project == "" {
		return renamed, lacking, err
	}

	// What a copy lacks may still be filled from a local directory. If it lacks all, its workloads would start without the data.
	if len(present) > 0 && len(lacking) == len(sortedSet(q.Directories)) {
		return nil, nil, fmt.Errorf("the original has the volumes %.200s, and none corresponds to one of the copy's, %.200s",
			strings.Join(present, ", "), strings.Join(lacking, ", "))
	}
	return renamed, nil, nil
}

// arrangeImport gives the directories of an unpacked archive the names of a project's volumes. It fails if one is left without
// a directory, because that volume would start empty, or its workloads would wait for ever.
func arrangeImport(tree string, wanted []string, project string) error {
	present, err := volumesIn(tree)
	if err != nil {
		return err
	}

	renamed, lacking, err := matchDirectories(present, wanted, project)
	if err != nil {
		return err
	}
	if len(lacking) > 0 {
		return fmt.Errorf("the archive needs a top-level directory for each volume: %s", strings.Join(sortedSet(wanted), ", "))
	}
	return renameDirectories(tree, renamed)
}

func renameDirectories(tree string, renamed map[string]string) error {
	for old, name := range renamed {
		if err := disk.Rename(filepath.Join(tree, old), filepath.Join(tree, name), unix.RENAME_NOREPLACE); err != nil {
			return err
		}
	}
	return nil
}

// matchDirectories is like snapshot.MatchVolumes, and also returns the wanted names that nothing matches.
func matchDirectories(present, wanted []string, project string) (renamed map[string]string, lacking []string, err error) {
	wanted = sortedSet(wanted)
	if len(wanted) > directoriesMax || slices.ContainsFunc(wanted, func(name string) bool { return !workload.ValidName(name) }) {
		return nil, nil, errors.New("invalid names of volumes")
	}

	renamed = snapshot.MatchVolumes(present, wanted, project)
	provided := slices.AppendSeq(slices.Clip(present), maps.Values(renamed))
	return renamed, slices.DeleteFunc(wanted, func(name string) bool { return slices.Contains(provided, name) }), nil
}

func sortedSet(names []string) []string { return slices.Compact(slices.Sorted(slices.Values(names))) }

// checkSource verifies a snapshot, and fails if the host lacks the room to restore it or to save the present data.
func (w *worker) checkSource(ctx context.Context, s *snapshot.Snapshot) error {
	if err := w.withRepair(ctx, func() error { return s.Verify(ctx, w.replica.Store) }); err != nil {
		return fmt.Errorf("nothing was changed: read the snapshot: %w", err)
	}
	if err := w.withRoomFor(s, func() error { return nil }); err != nil || !w.opened {
		return err
	}

	// The restore begins with a snapshot, which must not fail once the project has stopped.
	if err := snapshot.CheckLimits(ctx, w.live()); err != nil {
		return fmt.Errorf("nothing was changed, because the current data cannot be saved: %w\n"+
			"  Delete those files first.", err)
	}

	bytes := int64(w.replica.Head().Summary().GetBytes())
	return prepareUndo(w.replica, w.directory, bytes, func() error { return w.snapshot(ctx, w.freeze, scheduled) })
}

// receiveChain answers OPERATION_RECEIVE and OPERATION_VERIFY. exclusively runs work that changes the replica.
//
// The chain is rebuilt in a store of its own. So a slow download holds up no snapshot, and no chunk that the host happens to
// have can hide that the backup lacks it.
func (d *Daemon) receiveChain(ctx context.Context, conn *volumepb.Conn, r *replica.Replica, q *volumepb.Request,
	result *volumepb.Reply, exclusively func(work func() error) error) error {
	directory := r.Temporary()
	defer disk.RemoveTemporary(directory)

	store, err := cas.Open(directory)
	if err != nil {
		return err
	}
	store.Reserve = d.policy.Load().Reserve

	isCheck := q.Operation == volumepb.Operation_OPERATION_VERIFY
	if isCheck {
		if !d.checking.TryLock() {
			return errors.New("the host is verifying another backup")
		}
		defer d.checking.Unlock()

		// A check is not worth the eviction of any snapshot.
		space, err := diskbudget.Measure(directory)
		if err != nil {
			return err
		}
		store.Reserve = replica.HistoryFloor(space, store.Reserve)
	}

	read := readFileChain
	if q.DiskSize != 0 {
		read = d.readDiskFiles
	}

	s, err := read(ctx, conn, r, store, q, result)
	if disk.IsFull(err) {
		return errors.New("nothing was changed, because the host's disk has too little free space for the backup" + spaceRemedy)
	}
	if err != nil || isCheck {
		return err
	}
	return exclusively(func() error { return r.Bookmarks.Receive(s, store, cas.HashOf(q.Content)) })
}

// readFileChain rebuilds the backup of a snapshot volume that follows a request.
func readFileChain(ctx context.Context, conn *volumepb.Conn, r *replica.Replica, store *cas.Store, q *volumepb.Request,
	result *volumepb.Reply) (*snapshot.Snapshot, error) {
	chain := upload(conn)
	defer chain.Close()

	s, err := snapshot.ReadChain(ctx, chain, store, cas.HashOf(q.Content), func(bytes int) { r.Progress.Add(uint64(bytes)) })
	result.Verified = s.Summary().GetContent()
	result.Damaged = errors.Is(err, snapshot.ErrDamagedChain)
	if err == nil {
		_, _ = io.Copy(io.Discard, chain) // the hashes have shown that nothing is missing
	}
	return s, err
}
